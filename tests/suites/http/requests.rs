//! Bad requests, large bodies and requests from web pages are refused, and change nothing.

use covenant_tests::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::http::curl::{Curl, transfer};

const PUT: &str = "PUT /v1/transactions/T";
const MAX_BODY_BYTES: usize = 2 << 20;

#[tokio::test]
async fn refused_requests_name_their_cause_and_run_nothing() -> Result<()> {
    let cluster = Cluster::start().await?;
    let curl = Curl(cluster.coordinator.url(), cluster.directory());
    malformed(&curl).await?;
    of_another_type(&curl).await?;
    from_web_pages(&curl).await?;
    too_large(&curl).await?;
    too_many_items(&curl).await?;
    let document = curl.gives("GET /openapi.json", "http=200").await?.to_string();
    ensure!(
        !document.contains("\"default\":"),
        "a generator would make a key with a default required"
    );
    curl.gives("GET /v1/transactions", "http=200 transactions=[]")
        .await?;

    // A file as an editor on Windows saves it, over HTTP/2.
    let saved = format!("\u{feff}{:#}\n", transfer(1)).replace('\n', "\r\n");
    std::fs::write(cluster.directory().join("saved"), saved)?;
    curl.gives(
        &format!("{PUT} --http2-prior-knowledge --json @saved"),
        "http=200",
    )
    .await?;
    cluster.ends_with(1).await
}

async fn malformed(curl: &Curl<'_>) -> Result<()> {
    let good = transfer(1).to_string();
    for (body, says) in [
        ("[]".into(), "one JSON object"),
        ("{}".into(), "branches: there is none"),
        (
            good.replace(":1,", ":1.5,"),
            "transfer.amount: give a whole number",
        ),
        (good.replace(":1,", ":-1,"), "`amount` is -1"),
        (good.replace("transfer", "transfre"), "unknown field `transfre`"),
        (good.replace("ledger-a/", ""), "PARTICIPANT/ACCOUNT"),
        (format!("{good}{good}"), "trailing characters"),
        (r#"{"timeout": "5"}"#.into(), "with its unit"),
        (
            r#"{"branches": [{"participant": "a", "text": "", "json": 1}]}"#.into(),
            "branches[0]: give only one",
        ),
    ] {
        let refused = curl
            .gives(
                &format!("{PUT} --json '{body}'"),
                "http=400 code=INVALID_ARGUMENT",
            )
            .await?;
        contains(refused.text("detail")?, &[says])?;
    }
    for (line, expected) in [
        ("PUT /v1/transactions/T -d {}", "http=415 code=NOT_JSON"),
        (
            "PUT /v1/transactions/T?max_wait=1h",
            "http=400 metadata.field=max_wait",
        ),
        ("GET /v1/transactions?stat=ABORTED", "http=400"),
        ("GET /v1/transactions/%FF", "http=400"),
        ("DELETE /v1/transactions/T", "http=405 code=NO_SUCH_ROUTE"),
        ("GET /", "http=404 code=NO_SUCH_ROUTE"),
        ("GET /v1/databases/orders", "http=422 code=DATABASE_UNKNOWN"),
        (
            "POST /v1/consumers/c/acknowledge --json '{\"subscription\":1,\"position\":0}'",
            "http=422 code=SUBSCRIPTION_ENDED",
        ),
    ] {
        curl.gives(line, expected).await?;
    }
    Ok(())
}

/// Each array has the values of the object's keys in their order, which serde would accept.
async fn of_another_type(curl: &Curl<'_>) -> Result<()> {
    let (saga, object) = ("PUT /v1/sagas/S", "expected an object");
    for (line, body, field, says) in [
        (
            PUT,
            r#"{"transfer": ["ledger-a/alice", "ledger-b/bob", 1, null, null]}"#,
            "transfer",
            object,
        ),
        (
            PUT,
            r#"{"branches": [["ledger-a", null, "x", null]]}"#,
            "branches[0]",
            object,
        ),
        (
            saga,
            r#"{"steps": [{"name": "a", "do": {"action": "a"}, "undo": {"release": ["ledger-a/alice", "r", null]}}]}"#,
            "steps[0].undo.release",
            object,
        ),
        (
            saga,
            r#"{"inputs": {"n": ["integer", 1]}, "steps": []}"#,
            "inputs.n",
            "expected a type",
        ),
        (
            "PUT /v1/actions/S/1/do",
            r#"{"outcome": {"DONE": null}}"#,
            "outcome",
            "one of DONE",
        ),
        (PUT, r#"{"wait": true}"#, "wait", "one of DECIDED, COMPLETED"),
        (PUT, r#"{"timeout": 5}"#, "timeout", "with its unit"),
        (PUT, r#"{"created": 1790000000}"#, "created", "RFC 3339"),
    ] {
        let refused = curl.gives(&format!("{line} --json '{body}'"), "http=400").await?;
        contains(refused.text("detail")?, &[&format!("{field}: "), says])?;
    }
    Ok(())
}

async fn from_web_pages(curl: &Curl<'_>) -> Result<()> {
    for header in [
        "Origin:https://shop.example",
        "Origin:null",
        "Sec-Fetch-Site:same-site",
    ] {
        for line in [
            PUT,
            "OPTIONS /v1/transactions/T",
            "GET /v1/status",
            "GET /openapi.json",
        ] {
            curl.with(
                &format!("{line} -H {header}"),
                &transfer(1),
                "http=403 code=OTHER_ORIGIN",
            )
            .await?;
        }
    }
    for host in ["shop.example:7400", "127.0.0.1.example", "localhost.example"] {
        for version in ["--http1.1", "--http2-prior-knowledge"] {
            curl.gives(
                &format!("GET /v1/status {version} -H Host:{host}"),
                "http=421 code=PUBLIC_HOST",
            )
            .await?;
        }
    }
    for header in [
        "Host:localhost",
        "Host:[::1]:7400",
        "Host:covenant.shop.svc",
        "Sec-Fetch-Site:none",
    ] {
        curl.gives(&format!("GET /v1/status -H {header}"), "http=200")
            .await?;
    }
    // What a browser can send never reaches a gRPC service.
    for how in [
        "-H content-type:application/grpc",
        "-H content-type:text/plain --http2-prior-knowledge",
    ] {
        let line = format!("POST /covenant.v1.OperatorService/GetStatus {how}");
        curl.gives(&line, "http=404 code=NO_SUCH_ROUTE").await?;
    }
    Ok(())
}

async fn too_large(curl: &Curl<'_>) -> Result<()> {
    // No byte of the body is sent, so a server that waited for it would answer 408.
    let mut socket = TcpStream::connect(curl.0.trim_start_matches("http://")).await?;
    let head = format!(
        "{PUT} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        MAX_BODY_BYTES + 1
    );
    socket.write_all(head.as_bytes()).await?;
    let mut status = [0; 12];
    socket.read_exact(&mut status).await?;
    assert_eq!(str::from_utf8(&status)?, "HTTP/1.1 413");

    let padded =
        |bytes: usize| std::fs::write(curl.1.join("large"), format!("{{{}}}", " ".repeat(bytes - 2)));
    padded(MAX_BODY_BYTES + 1)?;
    for how in ["", "-H Transfer-Encoding:chunked", "--http2-prior-knowledge"] {
        let line = format!("{PUT} --json @large {how}");
        curl.gives(&line, "http=413 code=BOUND_REACHED metadata.bound=MAX_BODY_BYTES")
            .await?;
    }
    padded(MAX_BODY_BYTES)?;
    curl.gives(
        &format!("{PUT} --json @large"),
        "http=400 metadata.field=branches",
    )
    .await?;
    Ok(())
}

async fn too_many_items(curl: &Curl<'_>) -> Result<()> {
    let list = |item: &str| vec![item; 70_000].join(",");
    let keys = Vec::from_iter((0..70_000).map(|key| format!(r#""k{key}":"""#))).join(",");
    let (saga, bound) = ("PUT /v1/sagas/S", "MAX_BODY_ITEMS");
    for (line, body, bound) in [
        (
            saga,
            format!(r#"{{"steps":[{}]}}"#, list(r#"{"name":"a","do":{}}"#)),
            bound,
        ),
        (saga, format!(r#"{{"set":{{{keys}}}}}"#), bound),
        (
            PUT,
            format!(r#"{{"events":[{{"attributes":{{{keys}}}}}]}}"#),
            bound,
        ),
        (
            PUT,
            format!(r#"{{"branches":[{{"participant":"a","json":[{}]}}]}}"#, list("1")),
            "MAX_JSON_ITEMS",
        ),
    ] {
        std::fs::write(curl.1.join("large"), body)?;
        let refused = curl.gives(&format!("{line} --json @large"), "http=400").await?;
        contains(refused.text("detail")?, &[bound])?;
    }
    Ok(())
}
