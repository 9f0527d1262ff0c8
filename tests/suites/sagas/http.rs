//! HTTP steps against a server that the test plays (G16 to G19).

use std::fs;

use covenant_proto::v1::action_service_client::ActionServiceClient;
use covenant_proto::v1::{ActionAnswer, ActionOutcome, CompleteActionRequest};
use covenant_tests::prelude::*;
use covenant_tests::server::READY_TIMEOUT;
use tokio::time::Instant;

use super::http_server::Listener;

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const GRACE: Duration = Duration::from_secs(2);

/// A cluster that knows the services `api` and `slow`.
struct Rig {
    cluster: Cluster,
    api: Listener,
    slow: Listener,
}

impl Rig {
    async fn new() -> Result<Self> {
        let (plan, api, slow) = (Plan::new()?, Listener::new().await?, Listener::new().await?);
        let settings = format!(
            "[api]\nurl = 'http://{}/v1/'\ntoken_file = 'token'\nsigning_secret_file = 'secret'\nheaders.X-Version = '7'\n\
             [slow]\nurl = 'http://{}'\nmax_requests = 2\n",
            api.address()?,
            slow.address()?
        );
        let file = |name| plan.directory().join(name);
        fs::write(file("services.toml"), settings)?;
        fs::write(file("token"), "first-token\r\n")?;
        fs::write(file("secret"), "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")?;
        let services = file("services.toml");
        let cluster = plan.set("http_services", services.display()).start().await?;
        Ok(Self { cluster, api, slow })
    }

    /// Writes a file with these steps, and runs `covenant saga WORDS` with it.
    async fn run(&self, exit: i32, words: &str, steps: &str) -> Result<Ran> {
        let file = self.cluster.directory().join("saga.yaml");
        fs::write(&file, format!("steps: [{steps}]"))?;
        self.cluster
            .covenant(&format!("saga {words}"))
            .arg(file)
            .exits(exit)
            .await
    }

    async fn start(&self, id: &str, steps: &str) -> Result<()> {
        let words = format!("start --id {id} --traceparent {TRACE}");
        self.run(0, &words, steps).await.map(drop)
    }

    async fn ends(&self, id: &str, exit: i32, state: &str) -> Result<()> {
        let (line, state) = (format!("saga get {id}"), format!("state={state}"));
        self.cluster.shows(exit, &line, &state).await.map(drop)
    }
}

const CHARGE: &str = "{name: charge, backoff: 10ms, do: {http: api, request: POST /charges, json: {amount: 10.50}, repeatable: true, grace: 2s}, \
                      undo: {http: api, request: POST /charges/$charge.id/refund, form: {of: $charge.fee.amount, why: a&b}}}";
const SHIP: &str = "{name: ship, pivot: true, backoff: 10ms, do: {http: api, request: POST /ship, repeatable: false, grace: 2s}}";
const CHARGED: &str = r#"{"id": "c?1", "secret": "unseen", "fee": {"amount": 0.10}}"#;

#[tokio::test]
async fn http_steps_keep_their_rules() -> Result<()> {
    let mut rig = Rig::new().await?;
    g16_every_try_has_the_same_key_and_an_undo_waits_for_the_grace_period(&rig).await?;
    g17_a_refusal_within_the_grace_period_is_not_final(&rig).await?;
    g16_202_is_completed_later_and_its_result_reaches_a_transaction(&rig).await?;
    g16_a_long_response_is_done_and_only_a_step_that_needs_its_end_is_stuck(&rig).await?;
    g18_a_step_that_is_not_repeatable_is_not_sent_again_after_a_kill(&mut rig).await?;
    g19_a_recovered_saga_does_not_take_silence_for_an_answer(&rig).await?;
    a_slow_service_delays_nobody_else(&rig).await?;
    g19_a_failure_does_not_compensate_past_a_step_that_may_have_run(&rig).await?;
    let unknown = rig.run(6, "start", &SHIP.replace("api", "apl")).await?;
    unknown.says(&["HTTP_SERVICE_UNKNOWN", "api, slow"])?;
    rig.api.has_nothing().await?;
    g19_a_restored_saga_sends_nothing_and_is_reported(&mut rig).await
}

async fn g16_every_try_has_the_same_key_and_an_undo_waits_for_the_grace_period(rig: &Rig) -> Result<()> {
    rig.start("A", &format!("{CHARGE}, {SHIP}")).await?;
    let first = rig.api.expect("POST /v1/charges").await?;
    assert_eq!(first.body, r#"{"amount":10.50}"#);
    let sent = [
        "idempotency-key: A/1/do\r",
        "authorization: Bearer first-token\r",
        "x-version: 7\r",
    ];
    contains(&first.head, &sent)?;
    contains(
        &first.head,
        &["webhook-signature: v1,", TRACE, "content-type: application/json"],
    )?;
    fs::write(rig.cluster.directory().join("token"), "Bearer second-token\n")?;
    let asked_at = Instant::now();
    first
        .answer("429 Busy\r\nretry-after: 1", "slow down, first-token")
        .await?;

    let second = rig.api.expect("POST /v1/charges").await?;
    ensure!(
        second.at - asked_at >= Duration::from_millis(990),
        "Retry-After was ignored"
    );
    assert_eq!(second.header("authorization"), "Bearer second-token");
    let lost_at = Instant::now();
    second.answer("307 Moved\r\nlocation: /v1/elsewhere", "").await?;
    let third = rig.api.expect("POST /v1/charges").await?;
    assert_eq!(third.header("idempotency-key"), "A/1/do");
    third.answer("201 Created", CHARGED).await?;

    rig.api
        .expect("POST /v1/ship")
        .await?
        .answer("422 No", "too far")
        .await?;
    let undo = rig.api.expect("POST /v1/charges/c%3F1/refund").await?;
    ensure!(
        undo.at - lost_at >= GRACE - Duration::from_millis(10),
        "the undo did not wait"
    );
    assert_eq!(
        (&*undo.body, undo.header("idempotency-key")),
        ("of=0.10&why=a%26b", "A/1/undo")
    );
    undo.answer("204 Done", "").await?;
    rig.ends("A", 1, "COMPENSATED").await?;
    let shown = rig.cluster.exits(1, "saga get A -o wide").await?;
    shown.prints(&["slow down, ***", "redirects are not followed", "too far"])?;
    ensure!(
        !shown.stdout.contains("unseen"),
        "a field that no step uses was stored"
    );
    Ok(())
}

async fn g17_a_refusal_within_the_grace_period_is_not_final(rig: &Rig) -> Result<()> {
    // The grace period must last until the second try has left, however slow the machine is.
    rig.start("B", &CHARGE.replace("grace: 2s", "grace: 4s")).await?;
    let lost_at = rig.api.expect("POST /v1/charges").await?.at;
    rig.api
        .expect("POST /v1/charges")
        .await?
        .answer("402 Declined", "")
        .await?;
    // Meanwhile the first request has arrived, and has succeeded.
    let again = rig.api.expect("POST /v1/charges").await?;
    ensure!(again.at - lost_at >= Duration::from_millis(3_990));
    assert_eq!(again.header("idempotency-key"), "B/1/do");
    again.answer("200 OK", CHARGED).await?;
    rig.ends("B", 0, "COMPLETED").await
}

async fn g16_202_is_completed_later_and_its_result_reaches_a_transaction(rig: &Rig) -> Result<()> {
    let pay = "{name: pay, do: {transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 1}, \
               events: [{type: Shipped, subject: $saga.id, json: {parcel: $ship.parcel.id}}]}}";
    rig.start("C", &format!("{SHIP}, {pay}")).await?;
    rig.api
        .expect("POST /v1/ship")
        .await?
        .answer("202 Accepted", "")
        .await?;
    rig.cluster
        .shows(0, "saga get C", "steps.0.do.state=ACCEPTED")
        .await?;
    let completion = CompleteActionRequest {
        key: "C/1/do".into(),
        answer: Some(ActionAnswer {
            outcome: ActionOutcome::Done.into(),
            result: r#"{"parcel": {"id": 4711}}"#.into(),
            reason: String::new(),
        }),
    };
    let channel = rig.cluster.coordinator.launch().channel().await?;
    ActionServiceClient::new(channel)
        .complete_action(completion)
        .await?;
    rig.ends("C", 0, "COMPLETED").await?;
    let events = rig.cluster.exits(0, "event tail -o wide").await?;
    events.prints(&["Shipped", r#"{"parcel":4711}"#])
}

async fn g16_a_long_response_is_done_and_only_a_step_that_needs_its_end_is_stuck(rig: &Rig) -> Result<()> {
    let note = "{name: note, undo: none, do: {http: api, request: PUT /notes/$charge.id}}";
    rig.start("L", &format!("{CHARGE}, {note}, {SHIP}")).await?;
    let scan = "x".repeat(1 << 20);
    let long = format!(r#"{{"id": 5, "scan": "{scan}", "fee": {{"amount": 1}}}}"#);
    let charge = rig.api.expect("POST /v1/charges").await?;
    // The coordinator may close the connection before the last bytes are written.
    drop(charge.answer("201 Created", &long).await);
    rig.api
        .expect("PUT /v1/notes/5")
        .await?
        .answer("200 OK", "")
        .await?;
    rig.api
        .expect("POST /v1/ship")
        .await?
        .answer("422 No", "")
        .await?;
    let stuck = "state=STUCK problem=IMPOSSIBLE steps.0.do.state=DONE";
    let stuck = rig.cluster.shows(8, "saga get L", stuck).await?;
    contains(
        stuck.text("detail")?,
        &["no field `fee.amount`", "`covenant saga resolve done`"],
    )?;
    let done = "saga resolve done L --reason refunded --evidence receipt --yes";
    rig.cluster.exits(0, done).await?;
    rig.ends("L", 8, "COMPENSATED").await
}

async fn g18_a_step_that_is_not_repeatable_is_not_sent_again_after_a_kill(rig: &mut Rig) -> Result<()> {
    rig.start("D", SHIP).await?;
    let _unanswered = rig.api.expect("POST /v1/ship").await?;
    rig.cluster.coordinator.kill_and_restart().await?;
    rig.ends("D", 8, "STUCK problem=OUTCOME_UNKNOWN").await?;
    let shown = rig.cluster.exits(8, "saga get D").await?;
    shown.prints(&["not repeatable", "the coordinator stopped"])?;
    rig.api.has_nothing().await?;
    let retry = "saga resolve retry D --reason looked --yes";
    eventually(async || rig.cluster.exits(0, retry).await).await?;

    // A stop waits for the response.
    let request = rig.api.expect("POST /v1/ship").await?;
    rig.cluster.coordinator.process().terminate()?;
    rig.cluster.coordinator.says(&["for HTTP steps"]).await?;
    request.answer("200 OK", "").await?;
    rig.cluster.coordinator.process().exited(WAIT_LIMIT).await?;
    rig.cluster.coordinator.restart().await?;
    rig.cluster.wait_joined().await?;
    rig.ends("D", 8, "COMPLETED by_hand=true").await
}

/// Recovering a saga that this log never had is the same as recovering one that it lost.
async fn g19_a_recovered_saga_does_not_take_silence_for_an_answer(rig: &Rig) -> Result<()> {
    let (steps, recover) = (format!("{CHARGE}, {SHIP}"), "recover --id E --reason lost --yes");
    rig.run(0, recover, &steps)
        .await?
        .prints(&["SAGA_TOO_OLD", "cannot be asked"])?;
    rig.run(0, &format!("{recover} --allow-old"), &steps)
        .await?
        .prints(&["RECOVERED"])?;
    let resolve = |words| format!("saga resolve {words} E --reason lost --yes");
    rig.cluster
        .exits(6, &resolve("resume"))
        .await?
        .prints(&["--evidence"])?;
    rig.cluster
        .exits(6, &resolve("turn-back"))
        .await?
        .says(&["cannot be asked"])?;
    rig.cluster
        .exits(0, &resolve("retry --evidence no-refund"))
        .await?;
    let repeat = rig.api.expect("POST /v1/charges").await?;
    assert_eq!(repeat.header("idempotency-key"), "E/1/do");
    rig.cluster
        .exits(6, "saga cancel E")
        .await?
        .says(&["ship may have run"])?;
    repeat.answer("200 OK", CHARGED).await?;
    rig.ends("E", 8, "STUCK problem=OUTCOME_UNKNOWN").await?;
    rig.api.has_nothing().await
}

async fn g19_a_failure_does_not_compensate_past_a_step_that_may_have_run(rig: &Rig) -> Result<()> {
    let look = "{name: look, undo: none, backoff: 10ms, do: {http: api, request: GET /stock, grace: 1ms}}";
    let recover = "recover --id G --reason lost --yes --allow-old";
    rig.run(0, recover, &format!("{look}, {CHARGE}")).await?;
    let resolve = |words| format!("saga resolve {words} G --reason lost --yes");
    rig.cluster
        .exits(0, &resolve("retry --evidence no-refund"))
        .await?;
    // A try that leaves within the short grace period is repeated, so their number varies.
    let refuse_all = async {
        loop {
            let request = rig.api.expect("GET /v1/stock").await?;
            request.answer("422 Sold out", "").await?;
        }
    };
    tokio::select! {
        failed = refuse_all => return failed,
        stuck = rig.ends("G", 8, "STUCK problem=REFUSED") => stuck?,
    }
    let refused = rig.cluster.exits(6, &resolve("turn-back")).await?;
    refused.says(&["charge may have run", "--evidence"])?;
    rig.cluster
        .exits(0, &resolve("turn-back --evidence no-charge"))
        .await?;
    rig.ends("G", 8, "COMPENSATED").await
}

/// The parcel is sent after the backup, so a saga that went on by itself would send another.
async fn g19_a_restored_saga_sends_nothing_and_is_reported(rig: &mut Rig) -> Result<()> {
    rig.start("order-7", &format!("{CHARGE}, {SHIP}")).await?;
    let charge = rig.api.expect("POST /v1/charges").await?;
    let backup = rig.cluster.directory().join("backup");
    rig.cluster
        .covenant("backup")
        .arg("--to")
        .arg(&backup)
        .exits(0)
        .await?;
    charge.answer("200 OK", CHARGED).await?;
    rig.api
        .expect("POST /v1/ship")
        .await?
        .answer("200 OK", "")
        .await?;
    rig.ends("order-7", 0, "COMPLETED").await?;

    let coordinator = &mut rig.cluster.coordinator;
    coordinator.kill()?;
    fs::remove_dir_all(coordinator.data_dir())?;
    let restore = covenant("restore --reason lost --from").arg(backup);
    restore
        .arg("--data-dir")
        .arg(coordinator.data_dir())
        .exits(0)
        .await?;
    coordinator.restart().await?;
    rig.cluster.wait_joined().await?;
    rig.ends("order-7", 8, "STUCK problem=HISTORY_LOST").await?;
    let reconcile = format!("reconcile {}", rig.cluster.ledger_flags());
    rig.cluster
        .exits(1, &reconcile)
        .await?
        .prints(&["SAGA_STUCK", "order-7"])?;
    rig.api.has_nothing().await
}

async fn a_slow_service_delays_nobody_else(rig: &Rig) -> Result<()> {
    let step = "{name: wait, pivot: true, timeout: 60s, do: {http: slow, request: GET /}}";
    for id in ["S1", "S2", "S3"] {
        rig.start(id, step).await?;
    }
    let (first, _second) = (rig.slow.expect("GET /").await?, rig.slow.expect("GET /").await?);
    // All its connections are busy until the end of this block, so nothing here can have waited for one.
    rig.start("F", SHIP).await?;
    rig.api
        .expect("POST /v1/ship")
        .await?
        .answer("200 OK", "")
        .await?;
    rig.ends("F", 0, "COMPLETED").await?;
    rig.cluster.commits(&Transfer::new("T", 100)).await?;
    let waiting =
        "services.1.name=slow services.1.kind=http services.1.waiting_actions=3 services.1.problem=null";
    rig.cluster
        .shows(0, "participant list --services", waiting)
        .await?;
    rig.slow.has_nothing().await?;

    first.answer("500 Broken", "").await?;
    let _third = rig.slow.expect("GET /").await?;
    let status = async || {
        rig.cluster
            .exits(1, "status --in-doubt-after 1ms")
            .await?
            .prints(&["SERVICE_FAILING", "500"])
    };
    eventually(status).await
}

/// Answers only clients with a certificate of the authority.
const TLS_SERVER: &str = "
import http.server, ssl
context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile='ca.crt')
context.load_cert_chain('tls.crt', 'tls.key')
context.verify_mode = ssl.CERT_REQUIRED
server = http.server.HTTPServer(('127.0.0.1', 0), http.server.SimpleHTTPRequestHandler)
server.socket = context.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()";

#[tokio::test]
async fn only_its_callers_may_use_a_service_and_it_is_called_with_mutual_tls() -> Result<()> {
    let plan = Plan::new()?.with_tls()?;
    let (pki, directory) = (plan.pki(), plan.directory().to_owned());
    let own = pki.of("coordinator c1");
    let mut server = program("python3 -c").arg(TLS_SERVER).dir(&own).spawn()?;
    let (port, shop) = (server.first_line(READY_TIMEOUT).await?, pki.issue("caller shop")?);
    let settings = format!(
        "[api]\nurl = 'https://localhost:{port}'\ncallers = ['shop']\nca_file = '{0}/ca.crt'\n\
         cert_file = '{0}/tls.crt'\nkey_file = '{0}/tls.key'\n\
         [untrusted]\nurl = 'https://localhost:{port}'\ncallers = ['*']\n",
        shop.display()
    );
    fs::write(directory.join("services.toml"), settings)?;
    for name in ["api", "untrusted"] {
        let step = format!("{{name: a, pivot: true, attempts: 1, do: {{http: {name}, request: GET /}}}}");
        fs::write(directory.join(name), format!("steps: [{step}]"))?;
    }
    let plan = plan.set("http_services", directory.join("services.toml").display());
    let coordinator = plan.coordinator.start().await?;
    let start = |file, caller| {
        coordinator
            .covenant(&format!("saga start {file} --wait"))
            .dir(&directory)
            .tls(caller)
    };
    let other = pki.issue("caller other")?;
    start("api", &other)
        .exits(5)
        .await?
        .says(&["WRONG_NAME", "`callers`"])?;
    start("api", &shop).exits(0).await?.prints(&["COMPLETED"])?;
    start("untrusted", &other)
        .exits(1)
        .await?
        .prints(&["certificate"])
}

#[tokio::test]
async fn a_wrong_file_of_services_stops_the_start_and_shows_no_secret() -> Result<()> {
    let directory = scratch()?;
    fs::write(directory.path().join("token"), "hunter2")?;
    for (text, why) in [
        ("url = 'hunter2'", "outside of a service's table"),
        (
            "[a]\nurl\u{a0}= 'hunter2'",
            "line 2: it contains the invisible character U+00A0",
        ),
        ("[a]\rurl = 'hunter2'\r", "CR alone"),
        ("```toml\n[a]", "Markdown"),
        ("[a]\ncallers = 'hunter2'", "give a list"),
        (
            "[a]\nurl = 'http://localhost'\ntoken = 'hunter2'",
            "line 3: unknown field `token`",
        ),
        (
            "a.url = 'https://me:hunter2@localhost'",
            "put credentials in token_file",
        ),
        (
            "a = {url = 'http://pay.invalid', token_file = 'token'}",
            "clear text",
        ),
        (
            "a = {url = 'http://localhost', token_file = 'none'}",
            "token_file: ***: there is no such file",
        ),
        (
            "a = {url = 'http://localhost', headers.Host = 'b'}",
            "only the coordinator sets it",
        ),
    ] {
        fs::write(directory.path().join("services.toml"), text)?;
        let serve = covenant("serve --data-dir data --listen 127.0.0.1:0 --http-services services.toml");
        let ran = serve.dir(&directory).exits(2).await?;
        ran.says(&[why])?;
        ensure!(!ran.stderr.contains("hunter2"), "{}", ran.stderr);
    }
    Ok(())
}
