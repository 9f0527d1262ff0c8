//! Defines what a session needs from a database. The modules `sqlite` and `postgres` implement it.

use covenant_proto::v1::ActionAnswer;

use crate::barrier::{Report, Row};
use crate::{Action, Error};

/// The parameters of the statement `history`: the first key, the key to stay below, the key to go on after, and the limit.
pub(crate) type Bounds = (String, String, String, i64);

/// Its columns: the key, the outcome, the result or reason, and the time.
pub(crate) type Columns = (String, i64, Vec<u8>, i64);

/// A database together with the service's handler.
pub(crate) trait Store: Sync {
    /// Creates the barrier with this name and id if it is missing, and returns the stored ones.
    fn identify(
        &self,
        name: String,
        id: String,
    ) -> impl Future<Output = Result<(String, String), Error>> + Send;

    fn deliver(&self, action: Action) -> impl Future<Output = ActionAnswer> + Send;

    /// Runs the statement `history` of barrier.sql.
    fn history(&self, bounds: Bounds) -> impl Future<Output = Result<Vec<Columns>, Error>> + Send;

    fn next_reports(
        &self,
        sent: Vec<(String, Report)>,
    ) -> impl Future<Output = Result<Vec<Row>, Error>> + Send;
}
