//! Reads the body of a response, and undoes its compression and its character set, so that fields can be found in it.
//!
//! At most [`MAX_RESPONSE_BYTES`] are kept, also of a body that grows when it is decompressed.

use std::io::Read;

use covenant_net::outbound::cause;
use data_url::mime::Mime;
use encoding_rs::{Encoding, UTF_8};
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use reqwest::Response;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, TRANSFER_ENCODING};

/// The rest of a longer body is not read. Its status counts all the same, because a repeat would bring the same body.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// How many codings may lie on top of each other.
const MAX_CODINGS: usize = 4;

/// The body in UTF-8, with a form written as a JSON object. The error says why it cannot be read.
pub(super) async fn read(response: &mut Response) -> Result<String, String> {
    let mut body = Vec::new();
    while body.len() <= MAX_RESPONSE_BYTES
        && let Some(chunk) = response.chunk().await.map_err(cause)?
    {
        body.extend(chunk);
    }
    decode(body, response.headers())
}

fn decode(mut body: Vec<u8>, headers: &HeaderMap) -> Result<String, String> {
    let lines = [CONTENT_ENCODING, TRANSFER_ENCODING].map(|name| headers.get_all(name));
    let lines = lines.iter().flatten().filter_map(|line| line.to_str().ok());
    let listed = lines.flat_map(|line| line.split(','));
    let mut codings = Vec::from_iter(listed.map(|one| one.trim().to_lowercase()));
    codings.retain(|coding| !body.is_empty() && !matches!(&**coding, "" | "identity" | "chunked"));
    let mut is_cut = body.len() > MAX_RESPONSE_BYTES;
    for coding in codings.iter().rev().take(MAX_CODINGS) {
        body = inflate(&body, coding, is_cut)?;
        is_cut |= body.len() > MAX_RESPONSE_BYTES;
    }
    body.truncate(MAX_RESPONSE_BYTES + 1);
    let media = (headers.get(CONTENT_TYPE)).and_then(|line| line.to_str().ok()?.parse::<Mime>().ok());
    let charset = media
        .as_ref()
        .and_then(|media| Encoding::for_label(media.get_parameter("charset")?.as_bytes()));
    let mut text = charset.unwrap_or(UTF_8).decode(&body).0.into_owned();
    let is_form = media.is_some_and(|media| media.matches("application", "x-www-form-urlencoded"))
        && !text.trim_start().starts_with(['{', '[']);
    if is_cut {
        // No number and no character may be split.
        text.truncate(text.rfind(if is_form { '&' } else { ',' }).map_or(0, |at| at + 1));
    }
    if is_form {
        let fields = form_urlencoded::parse(text.trim().as_bytes());
        text = serde_json::Value::from_iter(fields).to_string();
    }
    Ok(text)
}

fn inflate(body: &[u8], coding: &str, is_cut: bool) -> Result<Vec<u8>, String> {
    let decoder: Box<dyn Read> = match (coding, body) {
        ("gzip" | "x-gzip", _) => Box::new(MultiGzDecoder::new(body)),
        ("deflate", [first, second, ..])
            if first & 0x0f == 8 && u16::from_be_bytes([*first, *second]).is_multiple_of(31) =>
        {
            Box::new(ZlibDecoder::new(body))
        }
        // Some servers leave out the header that the standard asks for.
        ("deflate", _) => Box::new(DeflateDecoder::new(body)),
        // Some servers name their character set here.
        _ if str::from_utf8(body).is_ok() => Box::new(body),
        _ => {
            return Err(
                "it has a Content-Encoding that was not asked for; only gzip and deflate are read".into(),
            );
        }
    };
    let mut plain = Vec::new();
    match decoder
        .take(MAX_RESPONSE_BYTES as u64 + 1)
        .read_to_end(&mut plain)
    {
        Err(why) if !is_cut => Err(format!("its compression is damaged: {why}")),
        _ => Ok(plain),
    }
}

#[cfg(test)]
mod tests {
    use covenant_saga::Answer;
    use covenant_saga::http::Request;
    use flate2::Compression;
    use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};

    use super::*;

    fn result(body: &[u8], coding: &str, media: &str) -> Result<Answer, String> {
        let headers = [(CONTENT_ENCODING, coding), (CONTENT_TYPE, media)];
        let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, value.parse().unwrap())));
        let mut request = Request::default();
        request.keep = vec!["id".into(), "amount".into()];
        decode(body.into(), &headers).map(|text| request.answer(200, Some(text.as_bytes()), String::new()))
    }

    fn all(mut encoder: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn every_encoding_gives_the_same_field() {
        let (text, level) = (r#"{"id":"é1"}"#, Compression::fast());
        let (plain, gzip) = (text.as_bytes(), all(GzEncoder::new(text.as_bytes(), level)));
        let wide = |start: &str, order: fn(u16) -> [u8; 2]| {
            Vec::from_iter(start.encode_utf16().chain(text.encode_utf16()).flat_map(order))
        };
        for (body, coding, media) in [
            (gzip.clone(), "GZip", ""),
            (all(ZlibEncoder::new(plain, level)), "deflate", ""),
            (all(DeflateEncoder::new(&*gzip, level)), "gzip, deflate", ""),
            (
                wide("", u16::to_be_bytes),
                "",
                "application/json; charset=UTF-16BE",
            ),
            (
                wide("", u16::to_le_bytes),
                "identity",
                "text/plain;Charset=utf-16",
            ),
            (wide("\u{feff}", u16::to_le_bytes), "", ""),
            (
                b"{\"id\":\"\xe91\"}".into(),
                "",
                "text/plain ;\tflag; charset=\"ISO-8859-1\"",
            ),
            (plain.into(), "UTF-8", "text/plain; charset=unknown"),
            (
                b"id=%C3%A91&x=1\n".into(),
                "",
                "application/x-www-form-urlencoded ; charset=UTF-8",
            ),
        ] {
            assert_eq!(
                result(&body, coding, media),
                Ok(Answer::Done(plain.into())),
                "{coding} {media}"
            );
        }
        assert!(result(&gzip[..gzip.len() - 9], "gzip", "").is_err() && result(&gzip, "br", "").is_err());
    }

    #[test]
    fn a_number_at_the_end_of_the_part_that_is_read_is_not_taken_for_a_smaller_one() {
        let (start, end) = (r#"{"id":7,"scan":""#, r#"","amount":12345}"#);
        for (more, kept) in [0, 1, 4, 12, 20].map(|more| {
            (
                more,
                if more == 0 {
                    r#"{"id":7,"amount":12345}"#
                } else {
                    r#"{"id":7}"#
                },
            )
        }) {
            let body = format!(
                "{start}{}{end}",
                ",".repeat(MAX_RESPONSE_BYTES + more - start.len() - end.len())
            );
            let gzip = all(GzEncoder::new(body.as_bytes(), Compression::fast()));
            for (body, coding) in [(body.as_bytes(), ""), (&gzip, "gzip")] {
                assert_eq!(
                    result(body, coding, ""),
                    Ok(Answer::Done(kept.into())),
                    "{more} {coding}"
                );
            }
        }
    }
}
