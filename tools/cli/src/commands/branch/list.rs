//! `covenant branch list`: shows what the agents report about the branches in their databases.

use covenant_client::v1::ListDatabaseBranchesRequest;
use covenant_kit::table::column;

use super::database::check_names;
use crate::args::{ListArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::parse;
use crate::view::database::{self, BRANCHES};

#[derive(clap::Args)]
#[command(after_help = "\
The list is what each database's agent last reported: its prepared transactions, and its committed branches that
need an operator. An agent reports about once a second, and at most 1,000 branches. `covenant explain` says what
each state means. For a ledger's branches, use `covenant in-doubt --participant-endpoint URL`.

A foreign transaction belongs to another coordinator or another program. Covenant never touches it.

With `-o wide`, SQL-ID is the branch's id as the database's own SQL takes it.

Examples:
  covenant branch list
  covenant branch list --database orders -o json")]
pub(crate) struct Args {
    /// Only the branches of this transaction.
    #[arg(value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    /// Only the branches in this database.
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    database: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

pub(super) async fn run(Args { id, database, list }: Args) -> Result<Exit, Failure> {
    let operators = list.endpoint.client()?.operators();
    let mut databases = operators.list_databases(READ_TIMEOUT).await?;
    check_names(database.as_slice(), &databases)?;
    databases.retain(|one| database.iter().all(|name| *name == one.name));
    let request = ListDatabaseBranchesRequest {
        database: database.unwrap_or_default(),
        transaction_id: id.unwrap_or_default(),
        page_size: list.page.page_size,
        page_token: list.page.page_token,
    };
    let page = operators.database_branches(&request, READ_TIMEOUT).await?;
    database::gaps(&databases).iter().for_each(|gap| say(gap));
    let shown = |one| database::branch(one).with("sql_id", database::sql_id(one, &databases));
    let columns = [BRANCHES, &[column("SQL-ID", "sql_id").wide()]].concat();
    let rows = page.branches.iter().map(shown);
    list.output
        .rows("branches", &columns, rows, &page.next_page_token)
}
