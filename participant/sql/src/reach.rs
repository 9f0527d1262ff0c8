//! Refuses work that a block begins without its handle, because that work would take effect by itself.

use crate::{Error, Transaction};

tokio::task_local! {
    /// The transaction of the block or the handler that is being polled.
    static ENCLOSING: Option<Transaction>;
}

/// Lets a block call [`Covenant::run`](crate::Covenant::run), or a service without a transaction. That work takes effect by
/// itself, also if the block then fails or runs again.
pub fn outside<F: Future>(work: F) -> impl Future<Output = F::Output> {
    ENCLOSING.scope(None, work)
}

pub(crate) fn inside<F: Future>(
    transaction: &Transaction,
    block: F,
) -> impl Future<Output = F::Output> + use<F> {
    ENCLOSING.scope(Some(transaction.clone()), block)
}

/// The enclosing transaction fails too, in case the block ignores the error.
pub(crate) fn refuse_inside(reason: &str, what: &str) -> Result<(), Error> {
    let Ok(Some(transaction)) = ENCLOSING.try_with(Clone::clone) else {
        return Ok(());
    };
    let message = format!(
        "{what} inside a block would take effect by itself, and was refused; use the block's transaction, or wrap the work \
         in `covenant_sql::outside`"
    );
    transaction.refuse(Error::misuse(reason, message))
}
