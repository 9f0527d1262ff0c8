//! Definition files with inputs, and `covenant tx run`.

use std::fs;

use covenant_tests::prelude::*;

const INPUTS: &str = "inputs: {n: integer, t: text, p: {type: number, default: 10.50}}";

async fn check(exit: i32, inputs: &str, work: &str, values: &[&str]) -> Result<Ran> {
    let directory = scratch()?;
    let steps = format!("{{name: a, undo: none, do: {{action: s}}}}, {{name: b, pivot: true, do: {work}}}");
    fs::write(
        directory.path().join("saga.yaml"),
        format!("{inputs}\nsteps: [{steps}]"),
    )?;
    let values = values.iter().flat_map(|value| ["--set", value]);
    let command = covenant("saga check saga.yaml --id S -o wide").args(values);
    command.dir(&directory).exits(exit).await
}

#[tokio::test]
async fn inputs_are_typed_values_and_a_file_without_them_has_no_placeholders() -> Result<()> {
    let values = ["n=7", r#"t=","x":"$a.id"#];
    for (work, sent) in [
        (
            "{action: s, json: [$n, $t, $p, $saga.id, $$n]}",
            r#"[7,"\",\"x\":\"$a.id",10.50,"S","$n"]"#,
        ),
        (
            "{action: s, json: [$t, $a.id]}",
            r#"["\",\"x\":\"$$a.id","${a.id}"]"#,
        ),
        (
            "{http: s, request: get /$n?q=$t}",
            "GET /7?q=%22%2C%22x%22%3A%22%24a.id",
        ),
        (
            "{reserve: {account: l/a$n, amount: $n, reservation: $saga.id, expires-after: 1s}}",
            "reserve a7 7 THB as S",
        ),
    ] {
        check(0, INPUTS, work, &values).await?.prints(&[sent])?;
    }
    let old = check(0, "", r#"{action: s, json: [$n, "${n}", $$]}"#, &[]).await?;
    old.prints(&[r#"["$n","${n}","$$"]"#])
}

#[tokio::test]
async fn a_list_or_an_object_is_a_whole_value_of_json_and_nothing_else() -> Result<()> {
    let inputs =
        "inputs: {l: list, o: {type: object, default: {z: 1.50, a: $l}}, t: {type: text, default: 007}}";
    let list = [r#"l=[ {"b": 10.50, "a": "$a.id"} ]"#];
    let sent = check(0, inputs, "{action: s, json: [$l, $o, $t]}", &list).await?;
    sent.prints(&[r#"[[{"a":"$a.id","b":10.50}],{"a":"$l","z":1.50},"007"]"#])?;
    let sent = check(0, inputs, "{action: s, json: [$l, $a.id]}", &list).await?;
    sent.prints(&[r#"[[{"a":"$$a.id","b":10.50}],"${a.id}"]"#])?;
    for work in [
        "{action: s, json: x$l}",
        "{action: s, text: $l}",
        "{action: s, description: $o}",
        "{http: s, request: GET /?q=$l}",
        "{http: s, request: POST /, form: {l: $l}}",
    ] {
        check(2, inputs, work, &list)
            .await?
            .says(&["can only be a whole value in `json`"])?;
    }
    let large = format!("l=[{}1]", "1,".repeat(20_000));
    for (value, why) in [
        ("l={}", "give a JSON list"),
        ("l=[1", "give a JSON list"),
        (r#"l=[{"a":1,"a":2}]"#, "duplicate key"),
        ("l=[],t=x", "give t a --set of its own"),
        (&*large, "the bound is 32768"),
    ] {
        check(2, inputs, "{action: s, json: $l}", &[value])
            .await?
            .says(&[why])?;
    }
    Ok(())
}

#[tokio::test]
async fn check_finds_a_missing_or_wrong_value() -> Result<()> {
    let (plain, good) = ("{action: s}", &["n=1", "t=.."][..]);
    for (work, values, why) in [
        (plain, &[][..], "give --set n=VALUE --set t=VALUE"),
        (plain, &["n=1,000", "t="], "give a whole number"),
        (plain, &["n=1", "t=", "tt=1"], "did you mean t?"),
        (
            "{action: s, json: $amount}",
            good,
            "$amount is neither an input nor the result of a step",
        ),
        ("{action: s, json: $b.id}", good, "ends before this one begins"),
        (
            "{action: s, text: $a.id}",
            good,
            "only in `json`, `form` and `request`",
        ),
        (
            "{action: s, text: $t}",
            &["n=1", "t=covenant-json/1 {}"],
            "is reserved",
        ),
        (
            "{action: s, text: covenant-$t}",
            &["n=1", "t=http/1 {}"],
            "is reserved",
        ),
        ("{action: s, json: {x: ${n}}}", good, "quotation marks"),
        (
            "{http: s, request: GET /a/$t/b}",
            good,
            "could lead to another path",
        ),
        (
            "{http: s, request: 'GET http://localhost/'}",
            good,
            "begin it with /",
        ),
        (
            "{http: s, request: GET /, done: [404], retry: [404]}",
            good,
            "listed twice",
        ),
        ("{action: s, repeatable: false}", good, "need `http: SERVICE`"),
        (
            &format!("{{action: s, json: {}{}}}", "[".repeat(33), "]".repeat(33)),
            good,
            "MAX_JSON_DEPTH",
        ),
        (
            &format!("{{action: s, text: '{}'}}", "$t ".repeat(20)),
            &["n=1", &format!("t={}", "y".repeat(100_000))],
            "MAX_PLACEHOLDER_BYTES",
        ),
    ] {
        check(2, INPUTS, work, values).await?.says(&[why])?;
    }
    Ok(())
}

#[tokio::test]
async fn a_file_of_the_other_kind_names_its_command() -> Result<()> {
    for (line, other) in [
        ("tx run ticket.yaml", "`covenant saga start`"),
        ("saga start gift.yaml --set amount=1", "`covenant tx run`"),
        ("saga check gift.yaml", "`covenant tx run`"),
    ] {
        let command = covenant(line).dir(repository().join("examples/sagas"));
        command.exits(2).await?.says(&[other])?;
    }
    Ok(())
}

#[tokio::test]
async fn tx_run_sends_a_file_once_for_each_id() -> Result<()> {
    let cluster = Cluster::start().await?;
    let gift = fs::read_to_string(repository().join("examples/sagas/gift.yaml"))?;
    let gift = gift
        .replace("bank/alice", "ledger-a/alice")
        .replace("bank/shop", "ledger-b/bob");
    fs::write(cluster.directory().join("gift.yaml"), gift)?;
    fs::write(cluster.directory().join("action.yaml"), "action: s")?;
    let run = |words| {
        cluster
            .covenant(&format!("tx run {words}"))
            .dir(cluster.directory())
    };
    for _ in 0..2 {
        run("gift.yaml --id G --set amount=100")
            .json(0)
            .await?
            .has("outcome=COMMITTED")?;
    }
    run("gift.yaml --id G --set amount=101")
        .exits(1)
        .await?
        .says(&["OTHER_CONTENT"])?;
    run("gift.yaml --set amount=999999999999")
        .json(1)
        .await?
        .has("outcome=ABORTED")?;
    run("action.yaml")
        .exits(2)
        .await?
        .says(&["TRANSACTION_FILE", "Only a saga"])?;
    let events = cluster.exits(0, "event tail -o wide").await?;
    events.prints(&["GiftSent", r#"{"amount":100}"#])?;
    cluster.ends_with(100).await
}
