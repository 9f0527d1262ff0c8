//! Turns the CLI's columns into cells: ids become links, states get a colour and a meaning, and amounts get decimals.

use covenant_kit::table::{Column, cell};
use covenant_notify::amount_text;
use covenant_operator::databases::is_sql_id;
use covenant_operator::states;
use covenant_operator::view::database::NEVER_TOUCHED;
use serde::Serialize;
use serde_json::{Value, json};

use crate::html::{Block, Line, Piece, Row, capital, href};

/// The fields that hold a time.
const TIMES: &str = "time until since deadline created decided started updated expires next_expiry next_attempt joined_since oldest_in_doubt oldest_unacknowledged";

/// One table row for an item. `of` is the item's kind, such as `branch`, because a state's meaning depends on it.
pub(crate) fn row(of: &str, columns: &[Column], item: impl Serialize) -> Row {
    labelled(of, columns.iter().filter(|column| !column.is_wide), &json!(item))
}

/// The same with a last cell for buttons.
pub(crate) fn row_with(of: &str, columns: &[Column], item: impl Serialize, buttons: Line) -> Row {
    let mut row = row(of, columns, item);
    row.push(("Actions".to_owned(), buttons));
    row
}

/// All columns of one item, as a list of labelled values.
pub(crate) fn facts(of: &str, columns: &[Column], item: impl Serialize) -> Block {
    let columns = columns
        .iter()
        .filter(|column| !["etag", "branches"].contains(&column.key));
    Block::Facts(labelled(of, columns, &json!(item)))
}

fn labelled<'a>(of: &str, columns: impl Iterator<Item = &'a Column>, item: &Value) -> Row {
    let word = |word: &str| match word {
        "XID" | "XA" | "TLS" => word.to_owned(),
        _ => word.to_lowercase(),
    };
    let label = |title: &str| capital(&Vec::from_iter(title.split('-').map(word)).join(" "));
    columns
        .map(|column| (label(column.title), value(of, column, item)))
        .collect()
}

pub(crate) fn is_manual(item: &Value) -> bool {
    item["by_hand"] == true || item["heuristic"].as_str().is_some_and(|word| word != "NONE")
}

pub(crate) fn state(of: &str, word: &str, item: &Value) -> Line {
    let known = if word == NEVER_TOUCHED { "FOREIGN" } else { word };
    let (tone, meaning) = states::explain(of, known);
    let is_marked = is_manual(item) && ["good", "plain"].contains(&tone);
    let badge = Piece::Badge(word.to_owned(), if is_marked { "hand" } else { tone }, meaning);
    let mark = if item["heuristic"] == "HAZARD" {
        "state lost"
    } else {
        "with a manual decision"
    };
    let unknown = (item["outcome_unknown"] == true).then(|| Piece::badge("outcome UNKNOWN", "warn"));
    let note = is_marked.then(|| Piece::Note(mark.to_owned()));
    [Some(badge), unknown, note].into_iter().flatten().collect()
}

fn may_hold(branch: &Value) -> bool {
    branch["abort_unconfirmed"] == true || matches!(branch["state"].as_str(), Some("PREPARED" | "COMMITTING"))
}

pub(crate) fn amount(hold: &Value) -> String {
    let amount = hold["amount"].as_i64().unwrap_or_default();
    let sign = if amount > 0 { "+" } else { "" };
    format!("{sign}{}", amount_text(amount, &cell(&hold["currency"])))
}

/// Each account of a list of holds, with its amount.
pub(crate) fn holds(holds: &Value) -> Line {
    let money = |hold: &Value| Piece::Money(cell(&hold["account"]), amount(hold));
    holds.as_array().into_iter().flatten().map(money).collect()
}

fn value(of: &str, column: &Column, item: &Value) -> Line {
    let (key, value) = (column.key, &item[column.key]);
    let text = if value.is_null() {
        String::new()
    } else {
        (column.format)(value)
    };
    let id = |path| Piece::Id(text.clone(), href(path, &[("id", &text)]));
    Line::from(match (of, key) {
        ("heuristic", "damage") | ("record", "xid") if value.is_null() => Piece::badge("not known", "warn"),
        ("branch", "holds") if value.is_null() && may_hold(item) => Piece::badge("not known", "warn"),
        _ if text.is_empty() => return Line::default(),
        ("notification", "by_hand") => Piece::Text(text),
        (_, "heuristic" | "by_hand") if !is_manual(item) => return Line::default(),
        ("transaction", "state_text") if *value == item["outcome"] => return Line::default(),
        ("note", "undo") if *value == false => return Line::default(),
        (_, "heuristic") | ("heuristic", "what") => return state("heuristic", &text, item),
        (_, "state" | "state_text" | "outcome") => return state(of, &text, item),
        ("step", "do" | "undo") if column.title.eq_ignore_ascii_case(key) => {
            let id = cell(&value["id"]);
            let to = value["service"]
                .is_null()
                .then(|| href("/transaction", &[("id", &id)]));
            return state(of, &cell(&value["state"]), value).and(Piece::Id(id, to.unwrap_or_default()));
        }
        (_, "holds") => return holds(value),
        ("audit of a saga", "transaction_id") => id("/saga"),
        ("difference", "transaction_id") if cell(&item["kind"]).starts_with("SAGA_") => id("/saga"),
        ("loss", "transaction_id") if !is_sql_id(&text) => Piece::Id(text, String::new()),
        (_, "transaction_id") => id("/transaction"),
        ("transaction", "key") => Piece::Id(
            text,
            href("/transactions", &[("key", value.as_str().unwrap_or_default())]),
        ),
        (_, "saga_id") => id("/saga"),
        ("remembered", "id") | (_, "xid" | "xa_id" | "serial" | "lineage") => Piece::Id(text, String::new()),
        (_, "id" | "event_id") => id("/event"),
        (_, "participant" | "database") | ("participant" | "database", "name") => {
            Piece::link(&text, href("/participant", &[("name", &text)]))
        }
        ("difference", "kind") => Piece::link(&text, crate::runbook::address(&text)),
        (_, "data") | ("branch", "next") => Piece::Code(text),
        (_, "joined" | "connected") if *value == false => Piece::badge("disconnected", "warn"),
        (_, "damage" | "waiting" | "insecure") if *value == true => Piece::badge(&text, "bad"),
        (_, "dead_letters" | "missed" | "undecidable" | "findings") if *value != 0 => {
            Piece::badge(&text, "bad")
        }
        _ if TIMES.split(' ').any(|time| time == key) => Piece::Time(text),
        _ => Piece::Text(text),
    })
}
