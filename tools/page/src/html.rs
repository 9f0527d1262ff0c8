//! Defines the building blocks of pages. They hold only text; all markup is in the templates, which escape it.

use askama::Template;
use askama::filters::HtmlSafe;
use covenant_kit::exit::{Exit, Failure};

use crate::fields::Fields;

/// An address of this site; empty fields are left out.
pub(crate) fn href(path: &str, fields: &[(&str, &str)]) -> String {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()));
    format!("{path}?{}", query.finish())
        .trim_end_matches('?')
        .to_owned()
}

/// A failure's message without the client's advice: only the page knows whether the call could change anything.
pub(crate) fn cause(failure: &Failure) -> String {
    let advice = "; ask again. If the call changes something, that may have been done";
    covenant_kit::secrets::mask(&failure.message).replace(advice, "")
}

pub(crate) fn capital(text: &str) -> String {
    let mut rest = text.chars();
    let first = rest.next().into_iter().flat_map(char::to_uppercase);
    first.chain(rest).collect()
}

#[derive(Clone)]
pub(crate) enum Piece {
    Text(String),
    /// Quieter text on a line of its own.
    Note(String),
    Strong(String),
    Code(String),
    /// An account and its amount.
    Money(String, String),
    /// An id that can be copied, and its address if it has a page.
    Id(String, String),
    /// A word, its tone and its meaning.
    Badge(String, &'static str, &'static str),
    /// In RFC 3339.
    Time(String),
    Link(String, String),
    Button(&'static str, String),
}

impl Piece {
    pub(crate) fn link(text: impl Into<String>, to: impl Into<String>) -> Self {
        Self::Link(text.into(), to.into())
    }

    pub(crate) fn badge(word: &str, tone: &'static str) -> Self {
        Self::Badge(word.to_owned(), tone, "")
    }
}

#[derive(Template, Clone, Default)]
#[template(path = "line.html", whitespace = "suppress")]
pub(crate) struct Line {
    pub(crate) pieces: Vec<Piece>,
}

impl HtmlSafe for Line {}

impl Line {
    pub(crate) fn and(mut self, more: impl Into<Self>) -> Self {
        self.pieces.extend(more.into().pieces);
        self
    }
}

impl FromIterator<Piece> for Line {
    fn from_iter<T: IntoIterator<Item = Piece>>(pieces: T) -> Self {
        Self {
            pieces: Vec::from_iter(pieces),
        }
    }
}

impl From<Piece> for Line {
    fn from(piece: Piece) -> Self {
        Self::from_iter([piece])
    }
}

impl From<&str> for Line {
    fn from(text: &str) -> Self {
        Self::from_iter((!text.is_empty()).then(|| Piece::Text(text.to_owned())))
    }
}

/// Values with their labels.
pub(crate) type Row = Vec<(String, Line)>;

pub(crate) enum Block {
    Text(Line),
    /// The text shown instead of an empty list.
    Empty(&'static str),
    Commands(String),
    Links(Line),
    /// A problem that needs an operator: its tone, title, explanation, the things that it is about, and links.
    Need(&'static str, String, Line, Vec<Line>, Line),
    /// At least one row.
    Table(Vec<Row>),
    Facts(Row),
    Tiles(Vec<Tile>),
    /// Lanes, and the labels of their axis.
    Timeline(Vec<Lane>, [String; 3]),
    /// A class, and cards with parents before their children.
    Tree(&'static str, Vec<Twig>),
    /// A caption, and cards with their tones. Each points to the next, and the last to the first.
    Cycle(Line, Vec<(&'static str, Line)>),
    Form(Form),
}

impl From<Form> for Block {
    fn from(form: Form) -> Self {
        Self::Form(form)
    }
}

/// A figure, with a link or a chart.
#[derive(Default)]
pub(crate) struct Tile {
    pub(crate) label: &'static str,
    pub(crate) value: String,
    pub(crate) note: String,
    pub(crate) to: &'static str,
    /// An SVG path in a box of 90 by 40.
    pub(crate) chart: String,
}

pub(crate) struct Lane {
    pub(crate) name: String,
    pub(crate) bars: Vec<Bar>,
}

/// `x` and `width` are percentages.
pub(crate) struct Bar {
    pub(crate) x: f32,
    pub(crate) width: f32,
    pub(crate) tone: &'static str,
    pub(crate) text: String,
}

/// A node of a tree.
pub(crate) struct Card {
    pub(crate) depth: usize,
    pub(crate) tone: &'static str,
    pub(crate) line: Line,
    /// The width of its bar, in percent.
    pub(crate) share: Option<f32>,
}

/// A card, and how the nested lists go on after it.
pub(crate) struct Twig {
    pub(crate) card: Card,
    pub(crate) has_children: bool,
    /// How many of its ancestors end with it.
    pub(crate) closes: usize,
}

#[derive(Default)]
pub(crate) struct Field {
    name: &'static str,
    label: String,
    hint: &'static str,
    value: String,
    options: &'static [&'static str],
    is_required: bool,
    is_secret: bool,
}

impl Field {
    pub(crate) fn new(name: &'static str, label: impl Into<String>) -> Self {
        Self {
            name,
            label: label.into(),
            ..Self::default()
        }
    }

    pub(crate) fn hint(self, hint: &'static str) -> Self {
        Self { hint, ..self }
    }

    pub(crate) fn one_of(self, options: &'static [&'static str]) -> Self {
        Self { options, ..self }
    }

    pub(crate) fn required(mut self) -> Self {
        self.is_required = true;
        self
    }

    pub(crate) fn secret(mut self) -> Self {
        self.is_secret = true;
        self
    }
}

pub(crate) struct Form {
    method: &'static str,
    action: String,
    submit: &'static str,
    fields: Vec<Field>,
    hidden: Vec<(String, String)>,
}

impl Form {
    pub(crate) fn new(
        method: &'static str,
        action: &str,
        submit: &'static str,
        fields: impl Into<Vec<Field>>,
    ) -> Self {
        Self {
            method,
            action: action.to_owned(),
            submit,
            fields: fields.into(),
            hidden: Vec::new(),
        }
    }

    pub(crate) fn hidden(mut self, name: &str, value: &str) -> Self {
        self.hidden.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(crate) fn filled(mut self, values: &Fields) -> Self {
        for field in &mut self.fields {
            values.get(field.name).clone_into(&mut field.value);
        }
        self
    }
}

pub(crate) struct Section {
    title: String,
    pub(crate) blocks: Vec<Block>,
}

/// The anchor of a heading, as in Markdown.
pub(crate) fn anchor(title: &str) -> String {
    title.to_lowercase().replace(',', "").replace(' ', "-")
}

impl Section {
    pub(crate) fn new(title: &str) -> Self {
        Self {
            title: title.to_owned(),
            blocks: Vec::new(),
        }
    }

    pub(crate) fn with(mut self, block: impl Into<Block>) -> Self {
        self.blocks.push(block.into());
        self
    }

    pub(crate) fn text(self, text: &str) -> Self {
        self.with(Block::Text(text.into()))
    }

    pub(crate) fn links(mut self, links: impl Into<Line>) -> Self {
        let links = Some(links.into()).filter(|links| !links.pieces.is_empty());
        self.blocks.extend(links.map(Block::Links));
        self
    }

    /// Adds a table, without its empty columns. With no rows it shows the text `empty`, if there is one.
    pub(crate) fn table(self, rows: impl IntoIterator<Item = Row>, empty: &'static str) -> Self {
        let mut rows = Vec::from_iter(rows);
        for at in (0..rows.first().map_or(0, Vec::len)).rev() {
            if rows.iter().all(|row| row[at].1.pieces.is_empty()) {
                rows.iter_mut().for_each(|row| drop(row.remove(at)));
            }
        }
        match (rows.is_empty(), empty) {
            (true, "") => self,
            (true, _) => self.with(Block::Empty(empty)),
            (false, _) => self.with(Block::Table(rows)),
        }
    }
}

/// The content of a page: the part that live updates replace.
#[derive(Template, Default)]
#[template(path = "content.html", whitespace = "minimize")]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) subject: String,
    verdict: Option<(&'static str, String)>,
    sections: Vec<Section>,
    pub(crate) status: u16,
    pub(crate) is_live: bool,
}

impl HtmlSafe for Page {}

impl Page {
    pub(crate) fn new(title: &str) -> Self {
        Self {
            title: title.to_owned(),
            status: 200,
            ..Self::default()
        }
    }

    /// Sets the id that follows the title.
    pub(crate) fn about(mut self, subject: &str) -> Self {
        subject.clone_into(&mut self.subject);
        self
    }

    pub(crate) fn verdict(mut self, tone: &'static str, sentence: impl Into<String>) -> Self {
        self.verdict = Some((tone, sentence.into()));
        self
    }

    pub(crate) fn failed(mut self, failure: &Failure) -> Self {
        self.status = match failure.exit {
            Exit::Usage => 400,
            Exit::NotAllowed => 403,
            Exit::NotFound => 404,
            Exit::WrongState | Exit::Negative => 409,
            _ => 502,
        };
        self.verdict("warn", cause(failure))
    }

    /// An empty section is left out.
    pub(crate) fn with(mut self, section: Section) -> Self {
        self.sections
            .extend(Some(section).filter(|one| !one.blocks.is_empty()));
        self
    }
}
