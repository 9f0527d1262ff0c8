//! Reads the CSV file that gives each account its name, e-mail address and push token.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;

const COLUMNS: [&str; 4] = ["account", "name", "email", "push_token"];

/// The maximum length of a name, because an e-mail's header line has at most 998 bytes.
const MAX_NAME_CHARS: usize = 200;

/// One line of the file. An empty address or token means no message on that channel.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Recipient {
    account: String,
    pub(crate) name: String,
    pub(crate) email: String,
    pub(crate) push_token: String,
}

/// All recipients, by `PARTICIPANT/ACCOUNT`.
#[derive(PartialEq, Debug)]
pub struct Recipients(pub BTreeMap<String, Recipient>);

impl Recipients {
    /// Reads a file. The error names the file and the line, and says how to fix it.
    pub fn read(path: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| error.to_string());
        bytes
            .and_then(|bytes| Self::parse(&bytes))
            .map_err(|why| format!("{}: {why}", path.display()))
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        // A byte order mark overrides the encoding.
        let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
        if is_damaged || text.contains('\0') {
            return Err("it is not UTF-8 text; save it as CSV in UTF-8".into());
        }
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let table = b",;\t|".iter().find_map(|delimiter| {
            let mut reader = csv::ReaderBuilder::new();
            reader
                .delimiter(*delimiter)
                .has_headers(false)
                .flexible(true)
                .trim(csv::Trim::All);
            // Valid UTF-8 in memory with rows of any length gives no errors.
            let mut rows = reader.from_reader(text.as_bytes()).into_records().flatten();
            Some((rows.find_map(|row| places(&row))?, rows))
        });
        let (places, rows) = table.ok_or(format!(
            "it needs a header line with {}, each once",
            COLUMNS.join(",")
        ))?;
        let mut all = BTreeMap::new();
        for row in rows.filter(|row| !row.as_slice().is_empty() && !row.as_slice().starts_with('#')) {
            let [account, name, email, push_token] =
                places.map(|at| row.get(at).unwrap_or_default().to_owned());
            let why = if !account.contains('/') || account.contains(char::is_whitespace) {
                format!("the account is {account:?}; write PARTICIPANT/ACCOUNT, such as ledger-a/alice")
            } else if row.as_slice().contains('\n') {
                "a cell holds a line break; remove it, or close the quotation mark".into()
            } else if name.chars().count() > MAX_NAME_CHARS || name.contains(char::is_control) {
                format!("the name is {name:?}; give at most {MAX_NAME_CHARS} printable characters")
            } else if !email.is_empty() && email.parse::<lettre::Address>().is_err() {
                format!(
                    "{email:?} is not an e-mail address; give one or none, and quote a name that has a comma"
                )
            } else if all.contains_key(&account) {
                format!("{account} is listed twice; keep one line")
            } else {
                all.insert(
                    account.clone(),
                    Recipient {
                        account,
                        name,
                        email,
                        push_token,
                    },
                );
                continue;
            };
            // The reader reports a row's position before any blank lines that precede it, so add those.
            let (line, byte) = row
                .position()
                .map_or((0, 0), |at| (at.line() as usize, at.byte() as usize));
            let blank = text.bytes().skip(byte).take_while(|byte| *byte == b'\n').count();
            return Err(format!("line {}: {why}", line + blank));
        }
        Ok(Self(all))
    }
}

/// Where the columns are, if this row is the header. "E-Mail" and "Push token" count too.
fn places(row: &csv::StringRecord) -> Option<[usize; 4]> {
    let plain = |title: &str| {
        title
            .to_lowercase()
            .replace(|one: char| !one.is_alphanumeric(), "")
    };
    let mut places = [0; 4];
    for (place, column) in places.iter_mut().zip(COLUMNS) {
        let mut found = (0..row.len()).filter(|at| plain(&row[*at]) == plain(column));
        *place = found.next().filter(|_| found.next().is_none())?;
    }
    Some(places)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "account,name,email,push_token\na/b,\"Ö, B\",b@example.com,007\n";

    #[test]
    fn a_file_is_read_as_spreadsheets_save_it() {
        let sheet = "\u{feff}Customers\r\n\r\nName;Account;Note;E-Mail;Push token\r\n;;;;\r\n# old\r\nÖ, B; a/b ;x;b@example.com;007";
        let utf16 = Vec::from_iter(sheet.replace(';', "\t").encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [PLAIN.as_bytes(), sheet.as_bytes(), &utf16] {
            let one = &Recipients::parse(bytes).unwrap().0["a/b"];
            assert_eq!(
                [&one.name, &one.email, &one.push_token],
                ["Ö, B", "b@example.com", "007"]
            );
        }
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (more, says) in [
            (&b"\r\n\r\nalice,A,,"[..], "line 5: the account is \"alice\""),
            (
                b"a/c,Doe, Jo,c@example.com,",
                "line 3: \"Jo\" is not an e-mail address",
            ),
            (b"a/c,C,,\"x\na/d,D,,", "line 3: a cell holds a line break"),
            (b"a/b,B,,", "a/b is listed twice"),
            (b"a/c,\xd6,,", "not UTF-8"),
        ] {
            let why = Recipients::parse(&[PLAIN.as_bytes(), more].concat()).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
        assert!(Recipients::parse(b"").unwrap_err().contains("header line"));
    }
}
