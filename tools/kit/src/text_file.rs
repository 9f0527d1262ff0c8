//! Reads the text files that people write. Each is read whole and within a bound, so that it can be checked before
//! anything is done.

use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

/// The text of a file of at most `max_bytes`. The error does not name the file.
pub fn read(path: &Path, max_bytes: usize) -> Result<String, String> {
    decode(&bytes(path, max_bytes)?)
}

/// As [`read`], but `-` is stdin.
pub fn read_or_stdin(path: &Path, max_bytes: usize) -> Result<String, String> {
    match path.to_str() {
        Some("-") => decode(&bounded(stdin(), max_bytes)?),
        _ => read(path, max_bytes),
    }
}

/// The bytes of a file of at most `max_bytes`.
pub fn bytes(path: &Path, max_bytes: usize) -> Result<Vec<u8>, String> {
    bounded(File::open(path).map_err(unreadable)?, max_bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The mark is removed.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte order mark can be valid UTF-8 that is full of zero bytes.
    let Some(at) = text.find(|one| one == '\0' || (is_damaged && one == char::REPLACEMENT_CHARACTER)) else {
        return Ok(text.into_owned());
    };
    let line = text[..at].matches('\n').count() + 1;
    Err(format!(
        "line {line} is not UTF-8 (perhaps UTF-16 or a Windows code page); save it as UTF-8"
    ))
}

fn bounded(source: impl Read, max_bytes: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = source.take(max_bytes as u64 + 1).read_to_end(&mut bytes);
    if read.map_err(unreadable)? > max_bytes {
        return Err(format!("it has more than {max_bytes} bytes; make it smaller"));
    }
    Ok(bytes)
}

fn unreadable(why: std::io::Error) -> String {
    format!("it cannot be read: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_decoded_or_refused_with_its_line() {
        for bytes in [&b"a\n"[..], b"\xef\xbb\xbfa\n", b"\xff\xfea\0\n\0"] {
            assert_eq!(decode(bytes).unwrap(), "a\n");
        }
        assert!(decode(b"a\ncaf\xe9").unwrap_err().contains("line 2"));
        assert!(decode(b"a\0\n\0").unwrap_err().contains("line 1"));
        let endless = read(Path::new("/dev/zero"), 10).unwrap_err();
        assert!(endless.contains("more than 10 bytes"), "{endless}");
    }
}
