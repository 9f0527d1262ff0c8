//! Sends one request with curl.

use std::path::Path;

use covenant_tests::prelude::*;
use covenant_tests::tls::page;
use serde_json::json;

/// The body of a transfer from alice to bob.
pub(crate) fn transfer(amount: i64) -> Value {
    json!({"transfer": {"from": "ledger-a/alice", "to": "ledger-b/bob", "amount": amount}})
}

/// A server, and the directory with the credentials to show it, if it has any.
pub(crate) struct Curl<'a>(pub(crate) String, pub(crate) &'a Path);

impl Curl<'_> {
    /// `line` is the method, the path and more flags. The answer's JSON gets the HTTP status as its member `http`.
    pub(crate) async fn send(&self, line: &str) -> Result<Value> {
        let mut words = line.splitn(3, ' ');
        let [method, path, flags] = [(); 3].map(|()| words.next().unwrap_or_default());
        let answer = page(
            &format!("{}{path}", self.0),
            self.1,
            &format!("-X {method} {flags}"),
        )
        .await?;
        let mut json: Value = serde_json::from_str(&answer.text).context(answer.text)?;
        json["http"] = answer.status.into();
        Ok(json)
    }

    /// Fails unless the answer [has](Fields::has) these values.
    pub(crate) async fn gives(&self, line: &str, expected: &str) -> Result<Value> {
        let answer = self.send(line).await?;
        answer
            .has(expected)
            .with_context(|| format!("{line:.300} gave {answer}"))?;
        Ok(answer)
    }

    pub(crate) async fn with(&self, line: &str, body: &Value, expected: &str) -> Result<Value> {
        self.gives(&format!("{line} --json '{body}'"), expected).await
    }
}
