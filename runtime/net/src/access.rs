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
            let added = self.add_joined(line).and(self.add(line));
            added.map_err(|why| format!("line {}: {why}", at + 1))
        };
        text.lines().enumerate().map(add).fold(Ok(()), Result::and)
    }

    /// A joined revocation counts at once, because a leaked key must not wait for somebody to read the error.
    fn add_joined(&mut self, line: &str) -> Result<(), String> {
        let Some(serial) = joined_serial(line) else {
            return Ok(());
        };
        self.revoked.insert(serial);
        Err(
            "a revocation is joined to it; put `revoked SERIAL` on a line of its own, or reword the comment"
                .to_owned(),
        )
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        let ends = |rest: &[&str]| rest.first().is_none_or(|word| word.starts_with('#'));
        match &line.split_whitespace().collect::<Vec<_>>()[..] {
            rest if ends(rest) => {}
            ["revoked", word, rest @ ..] if ends(rest) => {
                self.revoked
                    .insert(serial(word).ok_or("give the serial number in hex")?);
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
            let cause = "the token is unknown or was revoked";
            return Err(Denied::new("TOKEN_REFUSED", cause, NEW_TOKEN));
        };
        if first.expires < crate::now() {
            let time = crate::time_text(first.expires);
            let cause = format!("the token of {} expired at {time}", first.identity);
            return Err(Denied::new("TOKEN_REFUSED", cause, NEW_TOKEN));
        }
        let identities = lines.iter().map(|token| token.identity.clone()).collect();
        Ok((Peer::known(identities, true, &hash[..12]), first.expires))
    }
}

fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The serial number in a word that may have separators, as [`crate::Certificate`] writes it.
fn serial(word: &str) -> Option<String> {
    let digits = word.replace([':', '-'], "").to_ascii_lowercase();
    is_hex(&digits).then(|| digits.trim_start_matches('0').to_owned())
}

/// Finds a revocation that `echo >>` appended to another line, because the file had no final newline.
fn joined_serial(line: &str) -> Option<String> {
    let uncommented = line.strip_prefix('#').unwrap_or(line);
    let words = Vec::from_iter(uncommented.split_whitespace());
    words.windows(2).enumerate().find_map(|(at, pair)| {
        let before = pair[0].strip_suffix("revoked")?;
        // The line's own revocation, or one that is commented out.
        let begins_line = at == 0 && before.is_empty();
        let ends_line = words.get(at + 2).is_none_or(|next| next.starts_with('#'));
        let is_prose = before == "un" || is_date(pair[1]);
        serial(pair[1]).filter(|_| ends_line && !begins_line && !is_prose)
    })
}

fn is_date(word: &str) -> bool {
    word.split('-').map(str::len).eq([4, 2, 2]) && word.parse::<jiff::civil::Date>().is_ok()
}
