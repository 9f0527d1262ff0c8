//! `covenant page` serves the operators' web page, and `covenant serve --page` starts the same beside a coordinator.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use covenant_kit::secrets::mask;
use covenant_net::{Credentials, Gate};
use covenant_notify::Store;
use covenant_page::Site;

use crate::exit::{Exit, Failure};
use crate::logging::LogArgs;
use crate::parse::NamedUrl;
use crate::servers;
use crate::settings::{Page, participant, refused};
use crate::stop::StopArgs;

#[derive(clap::Args)]
#[command(after_help = "\
It prints one line on stdout: {\"ready\":true,\"page\":\"http://127.0.0.1:7480\"}, and keeps working while the
coordinator is down. With TLS, people sign in with their own tokens. Create the page's own --tls-dir with
`covenant pki issue monitor page --host HOST`.

Examples:
  covenant page --participant ledger-a=http://127.0.0.1:7410 --participant ledger-b=http://127.0.0.1:7411")]
pub(crate) struct Args {
    /// The coordinator's address, as http://HOST:PORT or https://HOST:PORT. For a cluster, separate several addresses
    /// with commas.
    #[arg(
        long,
        alias = "endpoint",
        value_name = "URL",
        env = "COVENANT_ENDPOINT",
        default_value = "http://127.0.0.1:7400"
    )]
    server: String,
    /// Where to serve the page.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7480", value_parser = crate::parse::listen_address)]
    listen: SocketAddr,
    /// A participant's own address, which the page needs to decide branches manually and to show balances. Give it
    /// for every ledger.
    #[arg(long, value_name = "NAME=URL", value_parser = participant)]
    participant: Vec<NamedUrl>,
    /// A host name under which people open the page without TLS; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// The database of `covenant notify`, so that the page can resend and settle notifications: an SQLite file or a
    /// postgresql:// URL.
    #[arg(long, value_name = "DATABASE")]
    notifications: Option<String>,
    /// Allow an address other than loopback when the coordinator has no TLS. Anybody who can reach the page can then
    /// sign in.
    #[arg(long, env = "COVENANT_INSECURE", help_heading = "TLS")]
    insecure: bool,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    stop: StopArgs,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    args.log.start()?;
    let stop = args.stop.start()?;
    let site = Site {
        server: mask(&args.server),
        participants: args.participant,
        hosts: args.host,
        notifications: args.notifications.map(|at| Store::new(&at).into()),
        credentials: Credentials::of_process()?,
        insecure: args.insecure,
        beside: None,
    };
    let page = covenant_page::start(site, servers::bind("--listen", args.listen).await?)?;
    servers::print_ready(serde_json::json!({ "page": page }))?;
    stop.wait().await;
    Ok(Exit::Done)
}

/// Starts the page, if one is wanted, as a client of the coordinator at `grpc`. Returns its URL.
pub(crate) async fn start_beside(
    page: &Page,
    grpc: &tokio::net::TcpListener,
    gate: &Gate,
) -> Result<Option<String>, Failure> {
    let Some(listen) = page.listen().map_err(refused)? else {
        return Ok(None);
    };
    let mut own = grpc
        .local_addr()
        .map_err(|error| Failure::internal("LISTEN", error.to_string()))?;
    if own.ip().is_unspecified() {
        own.set_ip(if own.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let credentials = gate.credentials().clone();
    let server = match credentials.certificate().map(|certificate| certificate.hosts) {
        None => format!("http://{own}"),
        Some(hosts) if hosts.contains(&own.ip().to_string()) => format!("https://{own}"),
        // The page checks the certificate like any client, so it must dial a name in it.
        Some(hosts) => {
            let is_name = |host: &&String| {
                !host.contains(['*', ':']) && !["localhost", "127.0.0.1"].contains(&host.as_str())
            };
            format!(
                "https://{}:{}",
                hosts.iter().find(is_name).map_or("localhost", String::as_str),
                own.port()
            )
        }
    };
    let site = Site {
        server,
        participants: page.participants().map_err(refused)?,
        hosts: page.hosts.clone(),
        notifications: page.notifications().map(|at| Store::new(at).into()),
        credentials,
        insecure: gate.overview().insecure,
        beside: Some(gate.clone()),
    };
    covenant_page::start(site, servers::bind("--page", listen).await?).map(Some)
}
