//! The definitions of examples/http/providers with every documented status, and with payments that others change.
//!
//! The customer pays once and gets the goods, or pays nothing, or the saga is STUCK and says why. An operator can end it then.

use std::collections::{BTreeMap, BTreeSet};

use covenant_client::v1::{Saga, SagaState};
use covenant_tests::prelude::*;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::http_server::Listener;
use super::provider_mock::{Mock, PROVIDERS, copy_example, start_line};
use End::{Shipped, Stuck, Unpaid};
use Way::{Done, RefundAndRetry, Retry};

/// What ends a STUCK saga. The operator tries them in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Retry,
    RefundAndRetry,
    Done,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Shipped,
    Unpaid,
    /// With a part of what the saga says.
    Stuck(&'static str, Way),
}

const STRIPE_KEPT: End = Stuck("latest_charge.refunded is false", RefundAndRetry);
const PAYPAL_KEPT: End = Stuck("captures.0.status is COMPLETED", RefundAndRetry);
const OPEN_INTENT: &str = "requires_action requires_confirmation requires_payment_method";

/// A provider, a request, some of its statuses, and how each of them ends the order.
#[rustfmt::skip]
const ENDS: &[(&str, &str, &str, End)] = &[
    ("stripe", "authorise", "requires_capture", Shipped),
    ("stripe", "authorise", OPEN_INTENT, Unpaid),
    ("stripe", "authorise", "canceled", Unpaid),
    ("stripe", "authorise", "succeeded", STRIPE_KEPT),
    ("stripe", "capture", "succeeded", Shipped),
    ("stripe", "capture", OPEN_INTENT, Unpaid),
    ("stripe", "capture", "canceled requires_capture", Unpaid),
    ("stripe", "cancel", "canceled", Unpaid),
    ("stripe", "cancel", OPEN_INTENT, Stuck("status is requires_", Retry)),
    ("stripe", "cancel", "requires_capture", Stuck("status is requires_capture", Retry)),
    ("stripe", "cancel", "succeeded", STRIPE_KEPT),
    ("stripe", "refund", "succeeded", Unpaid),
    ("stripe", "refund", "failed canceled", Stuck("undo of capture: status is", Retry)),
    ("paypal", "order", "COMPLETED SAVED", Shipped),
    ("paypal", "order", "CREATED APPROVED VOIDED PAYER_ACTION_REQUIRED", Unpaid),
    ("paypal", "authorise", "CREATED", Shipped),
    ("paypal", "authorise", "DENIED VOIDED", Unpaid),
    ("paypal", "authorise", "CAPTURED PARTIALLY_CAPTURED", PAYPAL_KEPT),
    ("paypal", "capture", "COMPLETED", Shipped),
    ("paypal", "capture", "DECLINED FAILED REFUNDED", Unpaid),
    ("paypal", "capture", "PARTIALLY_REFUNDED", Stuck("is PARTIALLY_REFUNDED", RefundAndRetry)),
    ("paypal", "cancel", "VOIDED DENIED", Unpaid),
    ("paypal", "cancel", "CREATED", Stuck("authorizations.0.status is CREATED", Retry)),
    ("paypal", "cancel", "CAPTURED PARTIALLY_CAPTURED", PAYPAL_KEPT),
    ("paypal", "refund", "COMPLETED", Unpaid),
    ("paypal", "refund", "FAILED CANCELLED", Stuck("undo of capture: status is", Retry)),
    ("adyen", "authorise", "Authorised Success", Shipped),
    ("adyen", "authorise", "PartiallyAuthorised Refused Cancelled Error", Unpaid),
    ("adyen", "authorise", "RedirectShopper IdentifyShopper ChallengeShopper", Unpaid),
    ("adyen", "authorise", "PresentToShopper AuthenticationFinished", Unpaid),
    ("adyen", "authorise", "AuthenticationNotRequired", Unpaid),
    ("adyen", "capture", "success", Shipped),
    ("adyen", "capture", "failure", Unpaid),
    ("adyen", "cancel", "success", Unpaid),
    ("adyen", "cancel", "failure", Stuck("CANCEL_OR_REFUND failed", Retry)),
    ("shippo", "ship", "SUCCESS REFUNDREJECTED", Shipped),
    ("shippo", "ship", "ERROR REFUNDED", Unpaid),
];

/// The statuses that another follows. That one decides.
const WAITS: &[(&str, &str, &str)] = &[
    ("stripe", "authorise", "processing"),
    ("stripe", "capture", "processing"),
    ("stripe", "cancel", "processing"),
    ("stripe", "refund", "pending requires_action"),
    ("paypal", "authorise", "PENDING"),
    ("paypal", "capture", "PENDING"),
    ("paypal", "cancel", "PENDING"),
    ("paypal", "refund", "PENDING"),
    ("adyen", "authorise", "Pending Received"),
    ("shippo", "ship", "QUEUED WAITING REFUNDPENDING"),
];

const REQUESTS: [&str; 5] = ["authorise", "capture", "ship", "refund", "cancel"];

/// Most of an order's time is spent in pauses and grace periods, so several are followed at once.
const AT_A_TIME: usize = 4;

struct Case {
    provider: &'static str,
    id: String,
    plan: Value,
    /// `None` if any end will do that keeps nobody's money.
    end: Option<End>,
}

impl Case {
    /// An order that gets as far as the request, where `key` of the mock's plan has these values.
    fn new(provider: &'static str, request: &str, key: &str, values: &[&str], end: Option<End>) -> Self {
        let mut plan = match (provider, request) {
            ("adyen", "cancel") | (_, "refund") => json!({"statuses": {"ship": ["ERROR"]}}),
            (_, "cancel") => json!({"statuses": {"capture": ["400"]}}),
            _ => json!({}),
        };
        plan[key][request] = json!(values);
        let id = format!("{provider}-{request}-{:.36}", values.join("-"));
        Self {
            provider,
            id,
            plan,
            end,
        }
    }

    fn check(&self, saga: &Saga, books: &Value) -> Result<()> {
        let (order, events) = (&books["orders"][&self.id], books["books"][&self.id].to_string());
        let found = (&order["held"], &order["paid"], events.matches("shipped").count());
        let is_right = match saga.state() {
            // Nothing can prevent that somebody refunds a payment while its goods leave.
            SagaState::Completed if self.plan["before"]["ship"].to_string().contains("refund") => {
                found.2 == 1
            }
            SagaState::Completed => found == (&json!(0), &json!(100), 1),
            _ => found == (&json!(0), &json!(0), 0),
        };
        ensure!(
            is_right && order["alerts"] == json!([]),
            "the books have {order} and {events}: {saga:#?}"
        );
        Ok(())
    }
}

struct Rig {
    cluster: Cluster,
    mock: Mock,
}

impl Rig {
    async fn new() -> Result<Self> {
        let plan = Plan::new()?;
        let mock = Mock::start([&plan.coordinator]).await?;
        let services = copy_example(plan.directory(), mock.address, "10s", "100ms")?;
        let cluster = plan.set("http_services", services.display()).start().await?;
        Ok(Self { cluster, mock })
    }

    async fn start(&self, case: &Case) -> Result<()> {
        let command = self.cluster.covenant(&start_line(case.provider, &case.id, "any"));
        let mut process = command.words("-o json").dir(self.cluster.directory()).spawn()?;
        let started = process.finished(WAIT_LIMIT).await?.json()?;
        started.has(&format!("saga_id={}", case.id))
    }

    async fn rested(&self, id: &str) -> Result<Saga> {
        // A webhook that overtakes its response holds the undo up for twice the step's timeout.
        wait_until("the order to rest", Duration::from_secs(60), async || {
            let (saga, _) = self.cluster.client().sagas().get(id, WAIT_LIMIT).await?;
            let rests = matches!(
                saga.state(),
                SagaState::Completed | SagaState::Compensated | SagaState::Stuck
            );
            ensure!(rests, "{saga:#?}");
            Ok(saga)
        })
        .await
    }

    /// Acts as an operator until the saga is no longer STUCK, and returns what that took.
    async fn resolve(&self, id: &str) -> Result<(Saga, Way)> {
        for way in [Retry, RefundAndRetry, Done] {
            if way == RefundAndRetry {
                self.mock.plan(&json!({id: {"now": ["refund"]}}))?;
            }
            let verb = if way == Done { "done" } else { "retry" };
            let line = format!("saga resolve {verb} {id} --reason test --evidence books --yes");
            // A request that is not repeatable cannot be retried within its grace period.
            eventually(async || self.cluster.exits(0, &line).await).await?;
            let saga = self.rested(id).await?;
            if saga.state() != SagaState::Stuck {
                return Ok((saga, way));
            }
        }
        bail!("no command ends it: {:#?}", self.rested(id).await?)
    }

    /// Brings the order to its end, in the way that is expected.
    async fn finish(&self, case: &Case) -> Result<Saga> {
        let first = self.rested(&case.id).await?;
        let (saga, way) = match first.state() {
            SagaState::Stuck => self
                .resolve(&case.id)
                .await
                .map(|(saga, way)| (saga, Some(way)))?,
            _ => (first.clone(), None),
        };
        let is_expected = match case.end {
            Some(Shipped) => first.state() == SagaState::Completed,
            Some(Unpaid) => first.state() == SagaState::Compensated,
            Some(Stuck(why, expected)) => first.detail.contains(why) && way == Some(expected),
            None => true,
        };
        ensure!(
            is_expected,
            "expected {:?}, but it took {way:?}: {first:#?}",
            case.end
        );
        let is_unlisted = saga
            .history
            .iter()
            .any(|note| note.text.contains("lists no such value"));
        ensure!(!is_unlisted, "a status has no meaning: {saga:#?}");
        Ok(saga)
    }

    async fn run(&self, cases: &[Case]) -> Result<()> {
        ensure!(BTreeSet::from_iter(cases.iter().map(|case| &case.id)).len() == cases.len());
        let plans = cases.iter().map(|case| (case.id.clone(), case.plan.clone()));
        self.mock.plan(&Value::Object(plans.collect()))?;
        let starts = stream::iter(cases).map(|case| self.start(case));
        starts.buffered(AT_A_TIME).try_collect::<()>().await?;
        let finish = async |case: &Case| self.finish(case).await.with_context(|| case.id.clone());
        let sagas: Vec<_> = stream::iter(cases)
            .map(finish)
            .buffered(AT_A_TIME)
            .try_collect()
            .await?;
        let books = self.mock.books()?;
        for (case, saga) in cases.iter().zip(&sagas) {
            case.check(saga, &books).with_context(|| case.id.clone())?;
        }
        Ok(())
    }
}

/// The requests of a provider's definition. Adyen's reversal is both the cancellation and the refund.
fn requests() -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = PROVIDERS
        .into_iter()
        .flat_map(|one| REQUESTS.map(|request| (one, request)));
    all.filter(|pair| *pair != ("adyen", "refund"))
}

#[tokio::test]
async fn every_documented_status_has_its_meaning() -> Result<()> {
    let (rig, mut cases) = (Rig::new().await?, Vec::new());
    let mut given = BTreeMap::<_, BTreeMap<_, BTreeSet<_>>>::new();
    for &(service, request, statuses, end) in ENDS {
        let waits = WAITS.iter().filter(|one| (one.0, one.1) == (service, request));
        for last in statuses.split(' ') {
            let later = waits
                .clone()
                .flat_map(|one| one.2.split(' '))
                .map(|wait| vec![wait, last]);
            for course in later.chain([vec![last]]) {
                let providers = PROVIDERS
                    .into_iter()
                    .filter(|one| [one, "shippo"].contains(&service));
                cases.extend(providers.map(|one| Case::new(one, request, "statuses", &course, Some(end))));
                let of_service = given.entry(service.to_owned()).or_default();
                let of_request = of_service.entry(request.to_owned()).or_default();
                of_request.extend(course.into_iter().map(String::from));
            }
        }
    }
    assert_eq!(
        given,
        serde_json::from_value(rig.mock.books()?["statuses"].take())?
    );
    rig.run(&cases).await
}

#[tokio::test]
async fn no_http_error_keeps_money() -> Result<()> {
    let errors = [
        "400", "401", "402", "403", "404", "409", "422", "424", "429", "500", "503",
    ];
    let cases = requests()
        .flat_map(|(one, request)| errors.map(|error| Case::new(one, request, "statuses", &[error], None)));
    Rig::new().await?.run(&Vec::from_iter(cases)).await
}

#[tokio::test]
async fn no_change_from_outside_keeps_money() -> Result<()> {
    let changes: [&[&str]; 6] = [
        &["capture"],
        &["capture-half"],
        &["cancel"],
        &["capture", "refund"],
        &["capture", "refund-half"],
        &["capture-half", "cancel"],
    ];
    // Only at PayPal does a payment exist before the saga's first request.
    let requests = requests().filter(|(one, request)| *request != "authorise" || *one == "paypal");
    let case = |provider, request, change: &[&str]| {
        let end = match (provider, request, change) {
            ("stripe", "capture" | "cancel", ["capture"] | ["capture-half"]) => Some(STRIPE_KEPT),
            ("paypal", "authorise" | "capture" | "cancel", ["capture"] | ["capture-half"]) => {
                Some(PAYPAL_KEPT)
            }
            ("adyen", "capture", ["capture"]) => Some(Unpaid),
            ("stripe" | "paypal", "capture" | "cancel", ["cancel"] | ["capture", "refund"]) => Some(Unpaid),
            _ => None,
        };
        Case::new(provider, request, "before", change, end)
    };
    let cases = requests.flat_map(|(one, request)| changes.map(|change| case(one, request, change)));
    Rig::new().await?.run(&Vec::from_iter(cases)).await
}

#[tokio::test]
async fn a_second_capture_at_paypal_is_found_behind_a_declined_one() -> Result<()> {
    let end = Stuck("captures.1.status is COMPLETED", RefundAndRetry);
    let mut case = Case::new("paypal", "cancel", "before", &["capture"], Some(end));
    case.plan["statuses"]["capture"] = json!(["DECLINED"]);
    Rig::new().await?.run(&[case]).await
}

#[tokio::test]
async fn g17_a_failure_that_adyen_reports_within_a_grace_period_is_not_lost() -> Result<()> {
    let rig = Rig::new().await?;
    let file = rig.cluster.directory().join("adyen.yaml");
    std::fs::write(
        &file,
        std::fs::read_to_string(&file)?.replace("grace: 100ms", "grace: 3s"),
    )?;
    let mut case = Case::new("adyen", "capture", "statuses", &["500"], Some(Unpaid));
    case.id += "-expired";
    rig.run(&[case]).await
}

#[tokio::test]
async fn a_late_failure_at_adyen_alerts_a_person_and_leaves_the_saga_as_it_ended() -> Result<()> {
    let rig = Rig::new().await?;
    for (request, event, state) in [
        ("capture", "CAPTURE_FAILED", SagaState::Completed),
        ("cancel", "REFUND_FAILED", SagaState::Compensated),
    ] {
        let case = Case::new("adyen", request, "statuses", &["success", event], None);
        rig.mock.plan(&json!({&case.id: case.plan}))?;
        rig.start(&case).await?;
        rig.rested(&case.id).await?;
        let alerted = async || {
            let alerts = rig.mock.books()?["orders"][&case.id]["alerts"].to_string();
            contains(&alerts, &[&format!("{event} for {}/", case.id)])
        };
        eventually(alerted).await?;
        assert_eq!(rig.rested(&case.id).await?.state(), state);
    }
    Ok(())
}

#[tokio::test]
async fn an_id_that_adyens_webhooks_could_not_name_is_refused_before_anything_is_sent() -> Result<()> {
    let (plan, listener) = (Plan::new()?, Listener::new().await?);
    let services = copy_example(plan.directory(), listener.address()?, "30s", "1s")?;
    let cluster = plan.set("http_services", services.display()).start().await?;
    let start = |bytes| {
        cluster
            .covenant(&start_line("adyen", &"x".repeat(bytes), "any"))
            .dir(cluster.directory())
    };
    start(55)
        .exits(2)
        .await?
        .says(&["authorise waits for a completion", "give a shorter id"])?;
    listener.has_nothing().await?;
    start(54).exits(0).await?;
    let request = listener.expect("POST /adyen/v72/payments").await?;
    contains(
        &request.body,
        &[&format!(r#""reference":"{}/1/do""#, "x".repeat(54))],
    )
}
