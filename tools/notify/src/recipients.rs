//! Reads the CSV file that gives each account its name, e-mail address and push token.

use std::collections::BTreeMap;
use std::path::Path;

use covenant_base::text_file;
use covenant_kit::parse;
use csv::StringRecord;
use serde::Serialize;

const COLUMNS: [&str; 4] = ["account", "name", "email", "push_token"];

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// Enough for several million recipients.
const MAX_FILE_BYTES: usize = 1 << 30;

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
        let read = text_file::read(path, MAX_FILE_BYTES).and_then(|text| Self::parse(&text));
        read.map_err(|why| format!("{}: {why}", path.display()))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let layout = DELIMITERS
            .iter()
            .find_map(|delimiter| Layout::find(&text, *delimiter));
        let layout = layout.ok_or(format!(
            "it needs a header line with {}, each once",
            COLUMNS.join(",")
        ))?;
        let mut all = BTreeMap::new();
        for (index, row) in rows(&text, layout.delimiter).enumerate() {
            // The reader reports a row's position before any blank lines that precede it.
            let (line, byte) = row
                .position()
                .map_or((0, 0), |at| (at.line() as usize, at.byte() as usize));
            let source = text[byte..].trim_start_matches('\n');
            let refused = |why| format!("line {}: {why}", line + text.len() - byte - source.len());
            if index != layout.header
                && let Some(one) = layout
                    .recipient(&row, index, source.starts_with('"'))
                    .map_err(refused)?
                && let Some(twice) = all.insert(one.account.clone(), one)
            {
                return Err(refused(format!(
                    "{} is listed twice; keep one line",
                    twice.account
                )));
            }
        }
        Ok(Self(all))
    }
}

impl Recipient {
    fn check(&self) -> Result<(), String> {
        let Self {
            account,
            name,
            email,
            push_token,
        } = self;
        let about = |column: &str, cell: &str, why: &str| {
            format!("the {column} is {:?}: {why}", format!("{cell:.80}"))
        };
        if [account, name, email, push_token]
            .iter()
            .any(|cell| cell.contains('\n'))
        {
            return Err(LINE_BREAK.into());
        }
        parse::transfer_path(account).map_err(|why| about("account", account, &why))?;
        if name.chars().count() > MAX_NAME_CHARS || name.contains(char::is_control) {
            let why = format!("give at most {MAX_NAME_CHARS} printable characters");
            return Err(about("name", name, &why));
        }
        parse::visible(email).map_err(|why| about("e-mail address", email, &why))?;
        if !email.is_empty() && email.parse::<lettre::Address>().is_err() {
            return Err(format!(
                "{email:?} is not an e-mail address; give one or none, and quote a name that has a comma"
            ));
        }
        parse::visible(push_token).map_err(|why| format!("the push token: {why}"))?;
        if push_token.contains("E+") && push_token.parse::<f64>().is_ok() {
            let why = "a spreadsheet has rounded it; format the column as text, and enter it again";
            return Err(about("push token", push_token, why));
        }
        Ok(())
    }
}

const LINE_BREAK: &str = "a cell holds a line break; remove it, or close the quotation mark";

/// What the header line says about the rows.
struct Layout {
    delimiter: char,
    /// The index of the header among the rows. Those above it are a title.
    header: usize,
    /// The number of cells in the header.
    width: usize,
    /// Where each of [`COLUMNS`] is.
    places: [usize; 4],
    /// Whether some row begins with a digit. If so, `#7` may be row 7 turned into a comment.
    has_plain_numbers: bool,
}

impl Layout {
    fn find(text: &str, delimiter: char) -> Option<Self> {
        let mut rows = rows(text, delimiter).enumerate();
        let (header, width, places) =
            rows.find_map(|(index, row)| Some((index, row.len(), places(&row)?)))?;
        Some(Self {
            delimiter,
            header,
            width,
            places,
            has_plain_numbers: rows.any(|(_, row)| begins_with_digit(row.as_slice())),
        })
    }

    /// `None` for a title, a comment or an empty row. No row that may be a recipient is left out silently.
    fn recipient(
        &self,
        row: &StringRecord,
        index: usize,
        is_quoted: bool,
    ) -> Result<Option<Recipient>, String> {
        // An ignored column may have line breaks, but a quotation mark that is not closed swallows the next rows.
        let mut continued = row.iter().flat_map(|cell| cell.lines().skip(1));
        if continued.any(|line| self.is_recipient(&Vec::from_iter(line.split(self.delimiter)))) {
            return Err(LINE_BREAK.into());
        }
        if index < self.header {
            return match self.is_recipient(&Vec::from_iter(row)) {
                true => Err("this recipient is above the header line; move the header to the top".into()),
                false => Ok(None),
            };
        }
        let [account, name, email, push_token] =
            self.places.map(|at| row.get(at).unwrap_or_default().to_owned());
        let comment = row.as_slice().strip_prefix('#');
        if row.as_slice().is_empty()
            || account.starts_with('#')
            || (comment.is_some() && !account.contains('/'))
        {
            return Ok(None);
        }
        if comment.is_some_and(|rest| !is_quoted && (self.has_plain_numbers || !begins_with_digit(rest))) {
            return Err(
                "it begins with #, so it may be a recipient or a comment. To keep it, put its first cell in \
                        quotation marks; to leave it out, put the # before the account"
                    .into(),
            );
        }
        let one = Recipient {
            account,
            name,
            email,
            push_token,
        };
        one.check()?;
        if self.is_shifted(row, &one) {
            return Err(format!(
                "it has {} cells and the header has {}; give one cell for each column, with {:?} between them, and \
                 put a cell that contains {2:?} in quotation marks",
                row.len(),
                self.width,
                self.delimiter
            ));
        }
        Ok(Some(one))
    }

    fn is_recipient(&self, cells: &[&str]) -> bool {
        let account = cells.get(self.places[0]).map_or("", |cell| cell.trim());
        cells.len() > 2 && !account.starts_with('#') && parse::transfer_path(account).is_ok()
    }

    /// Whether cells may be in the wrong columns. Spreadsheets add and drop empty cells at the end of a row, so another
    /// length alone is no mistake.
    fn is_shifted(&self, row: &StringRecord, one: &Recipient) -> bool {
        let is_misplaced =
            one.account.contains(DELIMITERS) || one.name.contains('@') || one.push_token.contains(['@', ' ']);
        let has_extra = row.iter().skip(self.width).any(|cell| !cell.is_empty());
        // The value of a missing column may have slipped into an ignored one, where nothing checks it.
        let last = row.len() - 1;
        let may_have_slipped = self.places.iter().any(|at| *at > last) && !self.places.contains(&last);
        row.len() != self.width && (is_misplaced || has_extra || may_have_slipped)
    }
}

fn begins_with_digit(text: &str) -> bool {
    text.starts_with(|one: char| one.is_ascii_digit())
}

fn rows(text: &str, delimiter: char) -> impl Iterator<Item = StringRecord> {
    let mut reader = csv::ReaderBuilder::new();
    reader
        .delimiter(delimiter as u8)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All);
    // Valid UTF-8 in memory with rows of any length gives no errors.
    reader.from_reader(text.as_bytes()).into_records().flatten()
}

/// Where the columns are, if this row is the header. "E-Mail" and "Push token" count too.
fn places(row: &StringRecord) -> Option<[usize; 4]> {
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
            let one = &read(bytes).unwrap().0["a/b"];
            assert_eq!(
                [&one.name, &one.email, &one.push_token],
                ["Ö, B", "b@example.com", "007"]
            );
        }
    }

    fn read(bytes: &[u8]) -> Result<Recipients, String> {
        Recipients::parse(&text_file::decode(bytes)?)
    }

    #[test]
    fn no_recipient_is_left_out_silently() {
        let accounts = |rows: &str| {
            let all = Recipients::parse(&format!("no,account,name,email,address,push_token\n{rows}"))?;
            Ok::<_, String>(Vec::from_iter(all.0.into_keys()).join(" "))
        };
        let kept = "#1,a/a,A,,,\n\"#b\",a/b,B,,\"1 Main St\nBangkok\",\n# a note\nc,#a/c,C,,,\nd,a/d,D,d@example.com";
        assert_eq!(accounts(kept).unwrap(), "a/a a/b a/d");
        for (rows, says) in [
            ("#a,a/a,A,,,", "line 2: it begins with #"),
            ("1,a/a,A,,,\n#2,a/b,B,,,", "line 3: it begins with #"),
            (
                "1,a/a,A,,\"Main St,\n2,a/b,B,,,",
                "line 2: a cell holds a line break",
            ),
            ("1,a/a,A,,token", "line 2: it has 5 cells"),
        ] {
            assert!(accounts(rows).unwrap_err().contains(says), "{rows}");
        }
        let sorted = Recipients::parse(&format!("a/a,A,,\n{PLAIN}")).unwrap_err();
        assert!(sorted.contains("line 1: this recipient is above"), "{sorted}");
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
            (b"a/c,C,c@example.com,d@example.com,t", "line 3: it has 5 cells"),
            (b"a/c,c@example.com", "line 3: it has 2 cells"),
            (b"a/c;C;c@example.com;t", "with ',' between them"),
            ("a/c\u{200b},C,,".as_bytes(), "U+200B"),
            ("a/c,C,,t\u{200b}".as_bytes(), "U+200B"),
            (b"a/c,C,,1.23457E+15", "rounded"),
            (b"# old,\"x\na/d,D,,", "line 3: a cell holds a line break"),
            (b"a/b,B,,", "a/b is listed twice"),
            (b"a/c,\xd6,,", "not UTF-8"),
        ] {
            let why = read(&[PLAIN.as_bytes(), more].concat()).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
        assert!(read(b"").unwrap_err().contains("header line"));
    }
}
