//! Lets a command visit many databases without using up the connections of their server.

use futures_util::{StreamExt, TryStreamExt, stream};

/// A visit may take two connections, and the manual plans 32 for all joins and tests.
const AT_A_TIME: usize = 8;

/// Runs these visits, a few at a time, and returns their results in order.
pub fn visit<F: Future, I: IntoIterator<Item = F>>(
    visits: I,
) -> impl Future<Output = Vec<F::Output>> + use<F, I> {
    stream::iter(Vec::from_iter(visits)).buffered(AT_A_TIME).collect()
}

/// As [`visit`], but ends at the first error.
pub fn try_visit<T, E, F: Future<Output = Result<T, E>>, I: IntoIterator<Item = F>>(
    visits: I,
) -> impl Future<Output = Result<Vec<T>, E>> + use<T, E, F, I> {
    stream::iter(Vec::from_iter(visits))
        .buffered(AT_A_TIME)
        .try_collect()
}
