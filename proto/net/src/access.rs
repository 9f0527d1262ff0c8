//! Reads the access file: the hashes of tokens, and the serial numbers of revoked certificates.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::{Denied, Identity, Peer};

const NEW_TOKEN: &str =
    "make one with `covenant pki issue ROLE NAME --token`, and copy the access file to the server";

/// The SHA-256 of a token, in hex, as the access file has it. Tokens are long and random, so a slow hash would add nothing.
#[must_use]
pub fn token_hash(token: &str) -> String {
    crate::hex(&Sha256::digest(token))
}

#[derive(Default)]
pub(crate) struct Access {
    tokens: Vec<Token>,
    pub(crate) revoked: BTreeSet<String>,
    pub(crate) has_file: bool,
}

struct Token {
    hash: String,
    identity: Identity,
    expires: i64,
}

impl Access {
    /// Adds every valid line, so that a typo does not block other revocations. The error names the first invalid line.
    pub(crate) fn read(&mut self, text: &str) -> Result<(), String> {
        // The line is not quoted: somebody may have pasted the token itself.
        let add = |(at, line)| {
            let added = self.add(line).and(check_not_joined(line));
            added.map_err(|why| format!("line {}: {why}", at + 1))
        };
        text.lines().enumerate().map(add).fold(Ok(()), Result::and)
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        let ends = |rest: &[&str]| rest.first().is_none_or(|word| word.starts_with('#'));
        match &line.split_whitespace().collect::<Vec<_>>()[..] {
            rest if ends(rest) => {}
            ["revoked", serial, rest @ ..] if ends(rest) => {
                let serial = serial.replace([':', '-'], "").to_ascii_lowercase();
                if !is_hex(&serial) {
                    return Err("give the serial number in hex".to_owned());
                }
                self.revoked.insert(serial.trim_start_matches('0').to_owned());
            }
            ["token", hash, role, name, expires, rest @ ..] if ends(rest) => {
                if hash.len() != 64 || !is_hex(hash) {
                    return Err("give the token's SHA-256 as 64 hex digits, not the token".to_owned());
                }
                let expires = expires.parse::<jiff::Timestamp>();
                self.tokens.push(Token {
                    hash: hash.to_ascii_lowercase(),
                    identity: Identity::new(role.parse()?, name)?,
                    expires: expires
                        .map_err(|_| "give the expiry like 2030-01-31T00:00:00Z")?
                        .as_second(),
                });
            }
            _ => return Err("give `token HASH ROLE NAME EXPIRY` or `revoked SERIAL`".to_owned()),
        }
        Ok(())
    }

    /// The holder and the expiry of the token with this hash. A token with several roles has one line for each.
    pub(crate) fn bearer(&self, hash: &str) -> Result<(Peer, i64), Denied> {
        let is_it = |token: &&Token| token.hash.as_bytes().ct_eq(hash.as_bytes()).into();
        let lines: Vec<_> = self.tokens.iter().filter(is_it).collect();
        let Some(first) = lines.iter().min_by_key(|token| token.expires) else {
            return Err(Denied::new(
                "TOKEN_REFUSED",
                "the token is unknown or was revoked",
                NEW_TOKEN,
            ));
        };
        if first.expires < crate::now() {
            let cause = format!(
                "the token of {} expired at {}",
                first.identity,
                crate::time_text(first.expires)
            );
            return Err(Denied::new("TOKEN_REFUSED", cause, NEW_TOKEN));
        }
        let identities = lines.iter().map(|token| token.identity.clone()).collect();
        Ok((
            Peer::known(identities, format!("token {}", &hash[..12])),
            first.expires,
        ))
    }
}

fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Detects a revocation that `echo >>` appended to a comment, because the file had no final newline.
fn check_not_joined(line: &str) -> Result<(), String> {
    let is_joined = |pair: &[&str]| {
        let before = pair[0].strip_suffix("revoked").unwrap_or_default();
        let ends_comment = before.ends_with(|last: char| last.is_alphanumeric() || ".)!".contains(last));
        ends_comment && before != "un" && is_hex(&pair[1].replace([':', '-'], ""))
    };
    if Vec::from_iter(line.split_whitespace()).windows(2).any(is_joined) {
        return Err("a revocation is joined to it; put `revoked SERIAL` on a line of its own".to_owned());
    }
    Ok(())
}
