//! Shows what each step of a saga sends.

use covenant_client::v1::SagaDefinition;
use covenant_notify::amount_text;
use covenant_operator::view::work::{Part, inputs};

use crate::html::{Line, Piece, Row};

/// How many amounts stand for a whole saga.
const MAX_AMOUNTS: usize = 4;

fn piece(part: Part) -> Piece {
    match part {
        Part::Ledger(words, amount) => {
            let amount = amount.map(|(amount, currency)| amount_text(amount, &currency));
            Piece::Money(words, amount.unwrap_or_default())
        }
        Part::Payload(text) => Piece::Code(text),
        Part::Remark(text) => Piece::Note(text),
    }
}

/// One row for each thing that a step, or its undo, sends.
pub(super) fn rows(definition: &SagaDefinition) -> Vec<Row> {
    let mut rows = Vec::new();
    for step in &definition.steps {
        for (direction, work) in [("do", &step.forward), ("undo", &step.undo)] {
            for (to, parts) in work.iter().flat_map(inputs) {
                let cells = [("Step", &*step.name), ("Direction", direction), ("Sent to", to)];
                let mut row = Vec::from(cells.map(|(label, text)| (label.to_owned(), Line::from(text))));
                row.push(("Input".to_owned(), parts.into_iter().map(piece).collect()));
                rows.push(row);
            }
        }
    }
    rows
}

/// The first amounts that the saga moves or reserves on its way forward.
pub(super) fn amounts(definition: &SagaDefinition) -> Line {
    let work = definition.steps.iter().flat_map(|step| &step.forward);
    let parts = work.flat_map(inputs).flat_map(|(_, parts)| parts);
    let amounts = parts.filter(|part| matches!(part, Part::Ledger(_, Some(_))));
    amounts.take(MAX_AMOUNTS).map(piece).collect()
}
