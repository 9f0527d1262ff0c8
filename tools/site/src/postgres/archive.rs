//! Reads what PostgreSQL's programs print: a dump as a script, and the messages of a load.

use covenant_database::snapshot::Need;

use crate::missing::STATEMENT;
use crate::outline::{Object, Outline, POSITION, ROWS};

/// Makes the outline of a script, line by line.
#[derive(Default)]
pub(crate) struct Archive {
    outline: Outline,
    place: Place,
    /// The owner of the last object.
    owner: String,
    /// The number and the bytes of the large objects, whose entries differ between versions.
    large: [usize; 2],
}

#[derive(Default, PartialEq)]
enum Place {
    #[default]
    Between,
    Statement,
    /// In the body of a function, which this quote ends.
    Body(String),
    Rows,
}

impl Archive {
    pub(crate) fn read(&mut self, line: &[u8]) {
        if let (Place::Rows, Some(object)) = (&self.place, self.outline.objects.last_mut()) {
            match line {
                b"\\.\n" => self.place = Place::Between,
                row => object.add_row(row),
            }
            return;
        }
        let line = &*String::from_utf8_lossy(line);
        if !matches!(self.place, Place::Body(_)) && self.begin(line).is_some() {
            return;
        }
        let Some(object) = self.outline.objects.last_mut() else {
            return;
        };
        match &self.place {
            _ if object.kind == "blobs" => {
                let written = line
                    .split_once("lowrite(")
                    .and_then(|(_, rest)| rest.split(['x', '\'']).nth(2));
                self.large[0] += usize::from(line.contains("lo_open("));
                self.large[1] += written.map_or(0, |digits| digits.len() / 2);
            }
            Place::Body(quote) => {
                object.statement += line;
                if line.contains(quote) {
                    self.place = Place::Statement;
                }
            }
            Place::Statement if object.statement.is_empty() && matches!(line, "--\n" | "\n") => {}
            Place::Statement => {
                object.statement += line;
                let tag = line
                    .strip_prefix("    AS $")
                    .and_then(|rest| rest.split_once('$'));
                self.place = match tag.map(|(tag, rest)| (format!("${tag}$"), rest)) {
                    Some((quote, rest))
                        if !rest.contains(&quote) && matches!(&*object.kind, "function" | "procedure") =>
                    {
                        Place::Body(quote)
                    }
                    _ if object.kind == ROWS && line.ends_with(" FROM stdin;\n") => Place::Rows,
                    _ if object.statement.ends_with(";\n\n\n") => Place::Between,
                    _ => Place::Statement,
                };
            }
            _ if line.contains(" OWNER TO ") && object.kind != "database" => {
                self.outline.needs.insert(Need::Owner(self.owner.clone()));
                if !object.kind.starts_with("blob") {
                    let owner = Object::new("owner", &format!("of {} {}", object.kind, object.name), line);
                    self.outline.objects.push(Object {
                        state: self.owner.clone(),
                        ..owner
                    });
                }
            }
            _ => {}
        }
    }

    /// Begins an object, if the line is its heading.
    fn begin(&mut self, line: &str) -> Option<()> {
        let rest = line
            .strip_prefix("-- ")?
            .trim_start_matches("Data for ")
            .trim_start_matches("Statistics for ");
        let (name, rest) = rest.strip_prefix("Name: ")?.split_once("; Type: ")?;
        let (kind, rest) = rest.split_once("; Schema: ")?;
        let (schema, mut owner) = rest.trim_end_matches('\n').rsplit_once("; Owner: ")?;
        if let Some((before, tablespace)) = owner.split_once("; Tablespace: ") {
            self.outline.needs.insert(Need::Tablespace(tablespace.into()));
            owner = before;
        }
        let kind = kind.to_lowercase();
        if kind == "extension" {
            self.outline.needs.insert(Need::Extension(name.into()));
        }
        let name = if schema == "-" {
            name.into()
        } else {
            format!("{schema}.{name}")
        };
        self.outline.objects.push(Object::new(&kind, &name, ""));
        (self.place, self.owner) = (Place::Statement, owner.into());
        Some(())
    }

    /// The statements for the settings will name this database.
    pub(crate) fn finish(self, database: &str) -> Outline {
        let (mut outline, mut original) = (self.outline, String::new());
        let new = format!(" DATABASE \"{}\" ", database.replace('"', "\"\""));
        for object in std::mem::take(&mut outline.objects) {
            let is_setting = object.kind == "database properties"
                || matches!(&*object.kind, "acl" | "comment" | "security label")
                    && object.name.starts_with("DATABASE ");
            match &*object.kind {
                "database" => {
                    let rest = object.statement.trim_start_matches("CREATE");
                    let name = rest.split("WITH TEMPLATE = ").next();
                    original = name.unwrap_or_default().into();
                }
                _ if is_setting => {
                    let statements = object.statement.trim().split_inclusive(";\n");
                    outline
                        .settings
                        .extend(statements.map(|one| one.trim().replacen(&original, &new, 1)));
                }
                "blob" | "blob metadata" | "blobs" | "statistics data" => {}
                kind => {
                    let checks = if kind == "table" {
                        checks(&object)
                    } else {
                        Vec::new()
                    };
                    outline.objects.push(refined(object));
                    outline.objects.extend(checks);
                }
            }
        }
        for (name, size) in ["large objects", "bytes of large objects"]
            .into_iter()
            .zip(self.large)
        {
            outline.objects.push(Object {
                size,
                ..Object::new(ROWS, name, "")
            });
        }
        outline
    }
}

/// The CHECK constraints in the statement of a table.
fn checks(table: &Object) -> Vec<Object> {
    let check = |line: &str| {
        let (name, _) = line.strip_prefix("    CONSTRAINT ")?.split_once(" CHECK ")?;
        let (quoted, _) = table.statement.split_once(" TABLE ")?.1.split_once(" (\n")?;
        let statement = format!("ALTER TABLE {quoted} ADD {};", line.trim().trim_end_matches(','));
        let name = format!("{} {}", table.name, name.trim_matches('"'));
        Some(Object::new("check constraint", &name, &statement))
    };
    table.statement.lines().filter_map(check).collect()
}

/// Adds to an object what its statement shows.
fn refined(mut object: Object) -> Object {
    let statement = object.statement.trim();
    match &*object.kind {
        "index" if statement.starts_with("CREATE UNIQUE ") => object.kind = "unique index".into(),
        "trigger" => object.state = statement.contains(" DISABLE TRIGGER ").to_string(),
        POSITION => object.state = statement.rsplit('\'').next().unwrap_or_default().into(),
        ROWS => {
            let columns = statement
                .trim_end_matches(") FROM stdin;")
                .split_once(" (")
                .unwrap_or_default()
                .1;
            // A new version may quote a name that has become a keyword.
            object.columns = columns
                .split_terminator(", ")
                .map(|name| name.replace('"', ""))
                .collect();
            // Without its rows, a COPY would swallow the statements after it.
            object.statement.clear();
        }
        _ => {}
    }
    object
}

/// Collects the errors in the messages of `pg_restore --verbose`.
#[derive(Default)]
pub(crate) struct Messages {
    /// The last step that it has announced.
    step: String,
    /// Each error with its step.
    errors: Vec<(String, String)>,
    is_in_error: bool,
    /// Its own count of the errors, which it prints when it has reached the dump's end.
    counted: Option<usize>,
}

impl Messages {
    pub(crate) fn read(&mut self, line: &str) {
        let Some(message) = line.strip_prefix("pg_restore: ") else {
            if let Some((_, error)) = self.errors.last_mut().filter(|_| self.is_in_error) {
                *error += line;
            }
            return;
        };
        let error = message.strip_prefix("error: ");
        self.is_in_error = error.is_some();
        if let Some(error) = error {
            self.errors.push((self.step.clone(), error.into()));
        } else if let Some(count) = message.strip_prefix("warning: errors ignored on restore: ") {
            self.counted = count.trim().parse().ok();
        } else if ["creating ", "processing ", "executing ", "while FINALIZING"]
            .iter()
            .any(|verb| message.starts_with(verb))
        {
            self.step = message.trim_end().into();
        }
    }

    /// Whether the program has tried every statement, and ends with 1 only because of the errors that are known here.
    pub(crate) fn has_reached_end(&self) -> bool {
        // It also counts the statements that it could not send.
        let is_cut = |error: &str| {
            [
                "no connection to the server",
                "server closed the connection",
                "FATAL:  ",
                "SSL SYSCALL",
            ]
            .iter()
            .any(|sign| error.contains(sign))
        };
        self.counted == Some(self.errors.len()) && !self.failures().any(|(_, error)| is_cut(error))
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = (Object, &str)> {
        self.errors.iter().map(|(step, message)| {
            let (error, statement) = message.split_once("Command was: ").unwrap_or((message, ""));
            let (action, name) = step.split_once(" \"").unwrap_or(("", step));
            let kind = match action.strip_prefix("creating ") {
                Some(_) if error.starts_with("could not set ") && error.contains("default_table") => {
                    "storage".into()
                }
                Some(_) if is_change_of_owner(statement) => "owner".into(),
                Some(kind) => kind.to_lowercase(),
                None if action == "processing data for table" => ROWS.into(),
                None => STATEMENT.into(),
            };
            let object = Object::new(&kind, name.strip_suffix('"').unwrap_or(name), statement);
            (
                refined(object),
                error.trim_start_matches("could not execute query: "),
            )
        })
    }
}

/// A constraint or a default may have these words too, but only in a string.
fn is_change_of_owner(statement: &str) -> bool {
    let before = statement
        .strip_prefix("ALTER ")
        .and_then(|rest| rest.split_once(" OWNER TO "));
    before.is_some_and(|(object, _)| !object.contains('\''))
}
