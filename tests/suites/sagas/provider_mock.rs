//! Runs the mock of examples/http/providers, and prepares the definitions beside it for a test.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use covenant_tests::prelude::*;
use covenant_tests::process::Process;
use covenant_tests::server::{READY_TIMEOUT, free_port};

pub(super) const PROVIDERS: [&str; 3] = ["stripe", "paypal", "adyen"];

pub(super) struct Mock {
    pub(super) address: SocketAddr,
    _process: Process,
}

fn example() -> PathBuf {
    repository().join("examples/http/providers")
}

impl Mock {
    /// Its webhooks go to whichever of these coordinators takes them.
    pub(super) async fn start(coordinators: impl IntoIterator<Item = &Launch>) -> Result<Self> {
        let (address, _port) = free_port()?;
        let command = program("python3 -B").arg(example().join("mock.py"));
        let command = command.arg(address.port().to_string()).env("no_proxy", "*");
        let mut process = command.args(coordinators.into_iter().map(Launch::url)).spawn()?;
        process.first_line(READY_TIMEOUT).await?;
        Ok(Self {
            address,
            _process: process,
        })
    }

    fn curl(&self, path: &str) -> Cmd {
        program(format!("curl -sSf --noproxy * http://{}/{path}", self.address))
    }

    pub(super) fn books(&self) -> Result<Value> {
        self.curl("books").output()?.exits(0)?.json()
    }

    pub(super) fn plan(&self, plans: &Value) -> Result<()> {
        let sent = self.curl("plans").arg("-d").arg(plans.to_string()).output()?;
        sent.exits(0).map(drop)
    }
}

/// Copies the example with the services at this address, and with short pauses. Returns the file of services.
pub(super) fn copy_example(to: &Path, services: SocketAddr, timeout: &str, grace: &str) -> Result<PathBuf> {
    for entry in fs::read_dir(example())? {
        let name = entry?.file_name();
        let Ok(text) = fs::read_to_string(example().join(&name)) else {
            continue;
        };
        let text = text
            .replace("127.0.0.1:8004", &services.to_string())
            .replace(
                "    do:\n",
                &format!("    timeout: {timeout}\n    backoff: 50ms\n    do:\n"),
            )
            .replace(
                "\n      request:",
                &format!("\n      grace: {grace}\n      request:"),
            );
        fs::write(to.join(name), text)?;
    }
    Ok(to.join("services.toml"))
}

/// The command that starts an order, whose card or PayPal order is named like the saga.
pub(super) fn start_line(provider: &str, id: &str, rate: &str) -> String {
    let inputs = match provider {
        "stripe" => format!("card={id} --set cents=100"),
        "paypal" => format!("order={id}"),
        _ => format!("card={id} --set cents=100 --set merchant=m --set shopper=s"),
    };
    format!("saga start {provider}.yaml --id {id} --set rate={rate} --set {inputs}")
}
