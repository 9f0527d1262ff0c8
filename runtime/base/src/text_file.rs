//! Reads the text files that people write. Each is read whole and within a bound, so that it can be checked before
//! anything is done. No other code deals with byte order marks in files.

use std::borrow::Cow;
use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

/// The text of a file of at most `max_bytes`. The error does not name the file.
pub fn read(path: &Path, max_bytes: usize) -> Result<String, String> {
    Ok(decode(&bytes(path, max_bytes)?)?.into_owned())
}

/// As [`read`], but `-` is stdin.
pub fn read_or_stdin(path: &Path, max_bytes: usize) -> Result<String, String> {
    match path.to_str() {
        Some("-") => Ok(decode(&bounded(stdin(), max_bytes)?)?.into_owned()),
        _ => read(path, max_bytes),
    }
}

/// As [`read`], for a file in which only ASCII counts, such as PEM. Its comments may be in any code page.
pub fn read_ascii(path: &Path, max_bytes: usize) -> Result<String, String> {
    let bytes = bytes(path, max_bytes)?;
    let text = encoding_rs::UTF_8.decode(&bytes).0;
    refuse(&text, text.find('\0')).map(|()| text.into_owned())
}

/// As [`decode`], for a file that is too large to be read whole. Bytes that are no text stay as they are.
pub fn stream(source: impl Read) -> impl Read {
    let mut decoder = encoding_rs_io::DecodeReaderBytesBuilder::new();
    decoder.strip_bom(true).utf8_passthru(true).build(source)
}

/// The trimmed lines of a list with their numbers, for any line ending. Where files were joined, the second one's byte
/// order mark ends an item too.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text
        .split('\n')
        .flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'));
    (1..).zip(lines).flat_map(|(number, line)| {
        let items = line.trim_start_matches('\u{feff}').split('\u{feff}');
        items.map(move |item| (number, item.trim()))
    })
}

fn bytes(path: &Path, max_bytes: usize) -> Result<Vec<u8>, String> {
    bounded(File::open(path).map_err(unreadable)?, max_bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The mark is removed.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte order mark can be valid UTF-8 that is full of zero bytes.
    let fault = text.find(|one| one == '\0' || (is_damaged && one == char::REPLACEMENT_CHARACTER));
    refuse(&text, fault).map(|()| text)
}

fn refuse(text: &str, fault: Option<usize>) -> Result<(), String> {
    let Some(at) = fault else { return Ok(()) };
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
    fn joined_lists_keep_their_items_and_line_numbers() {
        let found = Vec::from_iter(lines(" a\r\n\nb\r\u{feff}c\u{feff}d"));
        assert_eq!(found, [(1, "a"), (2, ""), (3, "b"), (4, "c"), (4, "d")]);
    }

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
