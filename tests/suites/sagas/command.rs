//! `covenant saga`: definition files, exit codes, operators' orders, and the guide.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_proto::v1::SagaDefinition;
use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, free_port};
use prost::Message;

const PAY: &str = "owner: finance
steps:
  - name: pay
    do: {transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 100}}
    undo: {transfer: {from: ledger-b/bob, to: ledger-a/alice, amount: 100}}
";
/// Refused until bob has that much.
const FEE: &str = "name: fee, do: {transfer: {from: ledger-b/bob, to: ledger-a/alice, amount: 1000}}";

/// Starts a saga of [`PAY`] and one more step.
fn start(cluster: &Cluster, step: &str, flags: &str) -> Result<Cmd> {
    let file = cluster.directory().join("saga.yaml");
    fs::write(&file, format!("{PAY}  - {{{step}}}"))?;
    Ok(cluster.covenant(&format!("saga start {flags}")).arg(file))
}

async fn check(bytes: impl AsRef<[u8]>, code: i32) -> Result<Ran> {
    let directory = scratch()?;
    fs::write(directory.path().join("saga"), bytes)?;
    covenant("saga check saga -o json")
        .dir(&directory)
        .exits(code)
        .await
}

#[tokio::test]
async fn a_definition_has_the_same_bytes_however_it_is_written_or_saved() -> Result<()> {
    let yaml = "steps:\n- name: a\n  undo: none\n  deadline: 2d\n  do: {action: s, json: {z: NO, a: é}}\n\
        - name: b\n  together: true\n  do: {branches: [{participant: p, base64: aGk=}], events: [{type: T, subject: s, json: 1}]}\n  \
        undo:\n    action: s\n    text: |\n      x\n      y\n";
    let json = r#"{"steps": [
        {"do": {"text": "{\"a\":\"é\",\"z\":\"NO\"}", "action": "s"}, "name": "a", "undo": "none", "deadline": "48h"},
        {"name": "b", "together": true, "undo": {"action": "s", "text": "x\ny\n"}, "do": {
            "branches": [{"participant": "p", "text": "hi"}],
            "events": [{"type": "T", "subject": "s", "text": "1", "content-type": "application/json"}]}}]}"#;
    let windows = format!("\u{feff}{}", yaml.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    let shown = check(yaml, 0).await?.json()?;
    for bytes in [json.replace("    ", "\t").as_bytes(), windows.as_bytes(), &utf16] {
        assert_eq!(check(bytes, 0).await?.json()?, shown);
    }
    shown.has("steps.0.kind=NO_UNDO steps.1.kind=UNDOABLE steps.1.together=true")?;
    let steps = SagaDefinition::decode(&*BASE64_STANDARD.decode(shown.text("definition_base64")?)?)?.steps;
    assert_eq!(steps[0].deadline_ms, 172_800_000);
    let work = steps[1].forward.clone().unwrap();
    assert_eq!([&work.branches[0].operation, &work.events[0].data], ["hi", "1"]);
    Ok(())
}

#[tokio::test]
async fn a_wrong_file_is_refused_with_its_line_and_the_cause() -> Result<()> {
    let cases = "pivto: true => unknown field `pivto`
        undo: {acton: s} => unknown field `acton`
        undo: nothing => `none`
        name: c => duplicate
        owner: me => `undo: none`
        deadline: 5 => with its unit
        pivot: true, timeout: 2m => at most 60000
        pivot: true, undo: {action: s} => would never run
        undo: {action: s, uses: [pay]} => the result of
        undo: {action: s, text: a, json: 1} => only one of
        undo: {action: s, json: {phone: 0812}} => `phone` in line 6 is 0812
        undo: {action: s, json: {phone: +6681}} => not a number in JSON
        undo: {action: s, json: [0x1F]} => not a number in JSON
        undo: {action: s, json: {amount: 1,000}} => key without a value
        undo: {action: s, json: {amount:5}} => space after each colon
        undo: {action: s, json: {1: a, '1': b}} => duplicate
        undo: {action: s, json: {a: 5 /* baht */}} => comment
        undo: {action: s, text: !urgent order} => tag
        undo: none, deadline: '3,600s' => thousands
        owner:\u{a0}me => \\u{a0}
        undo: {transfer: {from: a/x, to: a/y, amount: 1.50}} => minor units
        undo: {post: {from: a/x, to: a/y, amount: 1}} => `reservation`";
    for (keys, cause) in cases.lines().map(|line| line.split_once(" => ").unwrap()) {
        let file = format!("{PAY}  - {{name: b, do: {{action: s}}, {keys}}}");
        check(file, 2).await?.says(&["SAGA_FILE", "line 6", cause])?;
    }
    let step = "steps:\n- name: a\n  pivot: true\n  do:\n    action: s\n    ";
    let json = r#"{"steps": [{"name": "a", "pivot": true, "do": {"action": "s", "json": {"a": "#;
    for (file, cause) in [
        (format!("{step}text: Room #12"), "# begins a comment"),
        (
            format!("{step}json:\n      colour: #fff\n      a: 1"),
            "# begins a comment",
        ),
        (format!("{json}\"x\", // note\n\"b\": 1}}}}}}]}}"), "comment"),
        (format!("{json}[1\n2]}}}}}}]}}"), "not JSON"),
        (format!("{json}NaN}}}}}}]}}"), "not JSON"),
    ] {
        check(&file, 2).await?.says(&["line ", cause]).context(file)?;
    }
    check(b"name: caf\xe9", 2).await?.says(&["save it as UTF-8"])?;
    check("", 2).await?.says(&["empty"])
}

#[tokio::test]
async fn a_payload_is_sent_and_shown_as_it_is_written() -> Result<()> {
    let fields =
        r#""a":10.00,"b":[1.10,1e3,-0],"c":123456789012345678901234,"d":0.12345678901234567890,"é":null"#;
    let mut file = format!(
        "# é\n{PAY}  - {{name: b, owner: &o me, backoff: &t 1s, undo: none, do: &w {{action: s, json: {{url: http://x/y, {fields}}}}}}} # a note\n"
    );
    for number in 0..21 {
        file += &format!(
            "  - {{name: s{number}, owner: *o, backoff: *t, timeout: *t, do: {{<<: *w}}, undo: *w}}\n"
        );
    }
    let sent = format!("{{{}}}", fields.replace(r#""é""#, r#""url":"http://x/y","é""#));
    let shown = check(&file, 0).await?.json()?;
    assert_eq!(shown.text("payloads.0.shown")?, "debit alice 100 THB");
    for at in [4, 45, 46] {
        assert_eq!(shown.text(&format!("payloads.{at}.shown"))?, sent);
    }
    let steps = SagaDefinition::decode(&*BASE64_STANDARD.decode(shown.text("definition_base64")?)?)?.steps;
    assert_eq!(steps[1].forward.clone().unwrap().action.unwrap().operation, sent);
    Ok(())
}

#[tokio::test]
async fn orders_have_a_dry_run_an_etag_and_an_audit_entry() -> Result<()> {
    let cluster = Cluster::start().await?;
    for id in ["A", "B", "C", "D"] {
        let stuck = start(
            &cluster,
            &format!("{FEE}, must-succeed: true"),
            &format!("--wait --id {id}"),
        )?;
        stuck.json(8).await?.has("state=STUCK problem=REFUSED")?;
    }
    let listed = cluster.exits(0, "saga list --state stuck --page-size 3").await?;
    listed.prints(&["fee", "finance must act", "INSUFFICIENT_FUNDS"])?;
    listed.says(&["--page-token"])?;
    let shown = cluster.exits(8, "saga get A").await?;
    shown.prints(&["is tried again", "turn-back"])?;
    let resolve = |words: &str| cluster.covenant(&format!("saga resolve --reason why --actor ann {words}"));
    let before = cluster.json(8, "saga get A").await?;
    before.has("waits_for.0=fee owners.0=finance options.3.allowed=false")?;
    for (code, words) in [
        (0, "skip A --dry-run -y"),
        (2, "skip A"),
        (2, "done A -y"),
        (2, "skip A -y --etag ''"),
        (3, "skip A missing -y"),
        (6, "skip A -y --step pay"),
        (6, "turn-back A -y"),
    ] {
        resolve(words).exits(code).await?;
    }
    cluster.exits(6, "saga cancel A").await?.says(&["PAST_PIVOT"])?;
    assert_eq!(cluster.json(8, "saga get A").await?, before);

    let retry = format!("retry A -y --etag {}", before.text("etag")?);
    resolve(&retry).exits(0).await?;
    cluster.exits(8, "saga watch A").await?;
    resolve(&retry)
        .exits(6)
        .await?
        .says(&["next: covenant saga get"])?;
    cluster
        .exits(
            0,
            &format!("{TRANSFER} --amount 2000 --id E/2/do --wait completed"),
        )
        .await?;
    // That transfer has taken the id of this saga's second step.
    start(&cluster, &format!("{FEE}, undo: none"), "--id E --wait")?
        .exits(8)
        .await?;
    for (words, id, code, end) in [
        ("retry A", "B", 0, "state=COMPLETED by_hand=false"),
        (
            "done --evidence receipt-1",
            "C",
            8,
            "state=COMPLETED steps.1.do.state=DONE",
        ),
        ("skip", "D", 8, "state=COMPLETED steps.1.do.state=SKIPPED"),
        ("turn-back", "E", 1, "state=COMPENSATED"),
    ] {
        resolve(&format!("-y {words} {id}")).exits(0).await?;
        cluster.shows(code, &format!("saga get {id}"), end).await?;
    }
    cluster
        .json(0, "saga list --state stuck")
        .await?
        .has("sagas=[]")?;
    let audit = cluster.exits(0, "audit list -o jsonl").await?;
    audit.prints(&["SagaRetry", "SagaDone", "SagaSkip", "SagaTurnBack", "receipt-1"])?;
    assert_eq!(audit.stdout.matches(r#""actor":"ann""#).count(), 6);
    cluster.exits(0, "audit verify").await?;
    cluster.ends_with(400).await
}

#[tokio::test]
async fn waiting_outlives_the_coordinator_and_a_cancelled_saga_is_no_success() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let step = "name: call, undo: none, backoff: 1h, do: {action: away}";
    let caller = start(&cluster, step, "--id A --wait")?.spawn()?;
    cluster.shows(0, "saga get A", "steps.1.do.state=WAITING").await?;
    let cut = start(&cluster, step, "--id A --wait --timeout 50ms")?
        .exits(7)
        .await?;
    let mut watch = shell(format!("exec {}", cut.next()?)).spawn()?;
    watch.first_line(WAIT_LIMIT).await?;
    start(&cluster, &step.replace("1h", "2h"), "--id A")?
        .exits(1)
        .await?
        .says(&["OTHER_CONTENT"])?;
    cluster.coordinator.kill_and_restart().await?;
    cluster.exits(0, "saga cancel A --reason regret").await?;
    for mut waiting in [caller, watch] {
        waiting
            .finished(WAIT_LIMIT)
            .await?
            .exits(1)?
            .prints(&["COMPENSATED", "regret"])?;
    }
    cluster.ends_with(0).await
}

/// Commands and exit codes are written as in the README.
#[tokio::test]
async fn the_guide_works_from_an_empty_directory() -> Result<()> {
    let (directory, coordinator, ledger) = (scratch()?, free_port()?, free_port()?);
    let (coordinator_at, ledger_at) = (coordinator.0, ledger.0);
    let python = covenant_tests::python::python().await?;
    let guide = fs::read_to_string(repository().join("docs/guides/sagas.md"))?
        .replace("127.0.0.1:7400", &coordinator_at.to_string())
        .replace("/path/to/covenant", &format!("'{}'", repository().display()))
        .replace("$ python", &format!("$ {}", python.display()))
        .replace(
            "covenant serve",
            &format!("covenant serve --listen {coordinator_at}"),
        )
        .replace(
            "covenant ledger",
            &format!("covenant ledger --listen {ledger_at} --coordinator http://{coordinator_at}"),
        );
    let mut running = Vec::new();
    for step in covenant_tests::console::steps(&guide)? {
        let command = shell(format!("exec {}", step.line)).dir(&directory);
        if step.stays {
            let mut server = command.spawn()?;
            if step.line.starts_with("covenant") {
                server.first_line(READY_TIMEOUT).await?;
            }
            running.push(server);
            continue;
        }
        let command = command.env("COVENANT_ENDPOINT", format!("http://{coordinator_at}"));
        let ran = command.timeout(WAIT_LIMIT).exits(step.exit).await?;
        ran.prints(&Vec::from_iter(step.shown.lines().filter(|line| *line != "...")))?;
    }
    assert_eq!(running.len(), 3);
    let accounts = covenant(format!("accounts --ledger http://{ledger_at}"))
        .json(0)
        .await?;
    accounts.has("accounts.0.available=8700 accounts.1.posted=1300")
}
