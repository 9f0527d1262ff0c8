//! A saga's service that takes an item from a stock of ten, or releases one. docs/guides/actions.md explains it.

use covenant_action::{Action, Answer, Failure, sqlite};
use rusqlite::Connection;

struct Stock;

impl sqlite::Handler for Stock {
    fn act(&self, tx: &Connection, action: &Action) -> Result<Answer, Failure> {
        let change = if action.operation == "release" { 1 } else { -1 };
        let sql = "UPDATE stock SET free = free + ?1 WHERE free + ?1 >= 0";
        Ok(match tx.execute(sql, [change])? {
            0 => Answer::Refused("sold out".into()),
            _ => Answer::Done(b"ok".to_vec()),
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let coordinator = std::env::args().nth(1).ok_or("usage: stock http://HOST:PORT")?;
    Connection::open("stock.db")?.execute_batch("CREATE TABLE IF NOT EXISTS stock AS SELECT 10 AS free")?;
    // Runs until the future is dropped. It returns only for a permanent error, such as a bad address.
    Ok(sqlite::serve("stock", &coordinator, "stock.db", Stock).await?)
}
