//! Checks page sizes, and reads and writes page tokens.
//!
//! A token holds only the position of the next page, so it stays valid across a restart.

use covenant_rules::Xid;

use crate::account::AccountName;
use crate::effect::MAX_ATTEMPTS;
use crate::read::HoldPlace;

pub(crate) const DEFAULT_PAGE_SIZE: usize = 100;
pub(crate) const MAX_PAGE_SIZE: usize = 1000;
/// The longest page token, in bytes.
pub(crate) const MAX_TOKEN_BYTES: usize = 256;

/// Why a page was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error("page_size is {0}; the bound is {MAX_PAGE_SIZE}, and 0 stands for {DEFAULT_PAGE_SIZE}")]
    Size(u32),
    #[error("page_token {0:?} does not belong to this list; leave it empty for the first page")]
    Token(String),
    #[error("page_token has {0} bytes; the bound is {MAX_TOKEN_BYTES}; leave it empty for the first page")]
    TokenTooLong(usize),
    #[error(
        "the request has {0} attempts; the bound is {MAX_ATTEMPTS}, so ask for the others in another call"
    )]
    Attempts(usize),
    #[error("an attempt in the request has no xid or an invalid transaction id ({0:?})")]
    Attempt(String),
}

/// Validates a requested page size; 0 means the default.
pub(crate) fn size(asked: u32) -> Result<usize, PageError> {
    match usize::try_from(asked) {
        Ok(0) => Ok(DEFAULT_PAGE_SIZE),
        Ok(size) if size <= MAX_PAGE_SIZE => Ok(size),
        Ok(_) | Err(_) => Err(PageError::Size(asked)),
    }
}

/// Reads a token with `read`, unless it is empty.
pub(crate) fn place<T>(token: &str, read: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, PageError> {
    if token.is_empty() {
        return Ok(None);
    }
    if token.len() > MAX_TOKEN_BYTES {
        return Err(PageError::TokenTooLong(token.len()));
    }
    read(token)
        .map(Some)
        .ok_or_else(|| PageError::Token(token.to_owned()))
}

/// Parses the name of the previous page's last account.
pub(crate) fn read_account(token: &str) -> Option<AccountName> {
    AccountName::any(token).ok()
}

/// Parses the previous page's last reservation: `account/name`.
pub(crate) fn read_reservation(token: &str) -> Option<(AccountName, String)> {
    let (account, name) = token.split_once('/')?;
    Some((read_account(account)?, name.to_owned()))
}

/// Parses the number of the page's first entry.
pub(crate) fn read_entry(token: &str) -> Option<u64> {
    token.parse().ok()
}

/// Parses the hexadecimal cursor of a page of effects.
pub(crate) fn read_hex(token: &str) -> Option<Vec<u8>> {
    let digits = token.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits
        .map(|pair| byte(pair).filter(|_| pair.len() == 2))
        .collect()
}

/// The inverse of [`read_hex`].
pub(crate) fn write_hex(place: &[u8]) -> String {
    place.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses the position of the previous page's last hold: `since.xid.line`, with the xid in hexadecimal.
pub(crate) fn read_hold(token: &str) -> Option<HoldPlace> {
    let (since, rest) = token.split_once('.')?;
    let (xid, line) = rest.split_once('.')?;
    Some(HoldPlace {
        since: since.parse().ok()?,
        xid: Xid::from_bytes(&read_hex(xid)?.try_into().ok()?),
        line: line.parse().ok()?,
    })
}

/// The inverse of [`read_hold`].
pub(crate) fn write_hold(place: &HoldPlace) -> String {
    let xid = write_hex(&place.xid.to_bytes());
    format!("{}.{xid}.{}", place.since, place.line)
}

#[cfg(test)]
mod tests {
    use covenant_rules::{Incarnation, Lineage};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_hold_token_comes_back(since: u64, lineage: u128, counter: u64, bits: u64, seq: u64, line: u32) {
            let xid = Xid { lineage: Lineage(lineage), incarnation: Incarnation { counter, bits }, seq };
            let place = HoldPlace { since, xid, line };
            let token = write_hold(&place);
            prop_assert!(token.len() <= MAX_TOKEN_BYTES);
            prop_assert_eq!(read_hold(&token), Some(place));
        }

        #[test]
        fn an_effect_token_comes_back(place in proptest::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(read_hex(&write_hex(&place)), Some(place));
        }

        #[test]
        fn no_token_panics(token in ".{0,300}") {
            for read in [place(&token, read_hold).err(), place(&token, read_hex).err(), place(&token, read_entry).err(), place(&token, read_account).err()] {
                prop_assert!(read.is_none_or(|error| !error.to_string().is_empty()));
            }
        }
    }

    #[test]
    fn a_page_size_is_bounded_and_has_a_default() {
        assert_eq!(size(0), Ok(DEFAULT_PAGE_SIZE));
        assert_eq!(size(1000), Ok(1000));
        assert_eq!(size(1001), Err(PageError::Size(1001)));
    }
}
