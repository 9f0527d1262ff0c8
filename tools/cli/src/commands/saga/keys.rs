//! `covenant saga keys`: prints the keys of a saga's HTTP steps, to search for them at the services.

use covenant_client::bounded;
use covenant_client::v1::ListStepKeysRequest;
use covenant_client::v1::step_key_service_client::StepKeyServiceClient;
use covenant_kit::object::Object;
use covenant_kit::table::{Column, column};

use super::inspect::GetArgs;
use crate::args::READ_TIMEOUT;
use crate::exit::{Exit, Failure};

const COLUMNS: &[Column] = &[
    column("STEP", "step"),
    column("PART", "part"),
    column("SERVICE", "service"),
    column("BEGUN", "begun"),
    column("ID", "id").wide(),
    column("KEY", "key"),
];

pub(super) async fn run(args: GetArgs) -> Result<Exit, Failure> {
    let call = async |to, until| {
        let saga_id = args.id.clone();
        let request = bounded(ListStepKeysRequest { saga_id }, until);
        StepKeyServiceClient::new(to).list_step_keys(request).await
    };
    let listed = args.endpoint.client()?.link().ask(READ_TIMEOUT, call).await?;
    let rows = listed.get_ref().keys.iter().map(|one| {
        Object::default()
            .with("step", &one.step)
            .with("part", if one.undo { "undo" } else { "do" })
            .with("service", &one.service)
            .with("begun", one.begun)
            .with("id", &one.id)
            .with("key", &one.key)
    });
    args.output.rows("keys", COLUMNS, rows, "")
}
