//! Names each admin command, and makes its button.

use crate::html::{Line, Piece, href};
use crate::visit::Visit;

/// One [`Kind`] per line: its name, label and caution.
const KINDS: &str = "\
abort | Abort | The transaction will never commit, and its id is used up.
retry | Retry now | The decision is sent again at once. This is always safe.
pause | Pause retries | The decision is not sent again until you resume. Participants keep what they hold meanwhile.
resume | Resume retries | The decision is sent again, starting now.
drain | Drain | New transactions are refused until you undrain, also after a restart. Running ones finish.
undrain | Undrain | New transactions are accepted again.
retire | Retire | Only for a participant that is gone for good. Its branches of committed transactions become hazards.
hand-over | Hand over | The standby takes the log, and the owner becomes a standby. Calls wait for a moment.
clear-suspect | Serve again | Transactions in the lost part of the log stay UNKNOWN. Make sure that the old coordinator cannot come back.
dismiss | Dismiss | First decide every branch that is in doubt. What these records may concern stays UNKNOWN.
forget | Forget | Settle the damage first: afterwards only the transaction's own record shows it.
quarantine-commit | Commit by hand | This is final. Branches of participants that you did not name abort.
quarantine-abort | Abort by hand | This is final. If any participant committed, the decision was commit.
branch-commit | Commit by hand | This is final. If the coordinator decided otherwise, the books will be wrong.
branch-abort | Abort by hand | This is final. If the coordinator decided otherwise, the books will be wrong.
branch-as-peers | End as at the peers | This is final. Each branch ends by hand as it did at the other ledgers, if they know.
branch-forget | Forget | Only when the coordinator's log is lost. Compare the books first, because nobody else will.
saga-retry | Retry | The step is tried again, with new attempts and a new deadline.
saga-done | Mark as done | Only if the step was done by other means. The saga is marked as settled by hand.
saga-skip | Skip | Only if the step surely had no effect. The saga is marked as settled by hand.
saga-turn-back | Turn back | What is done will be undone.
saga-cancel | Cancel the saga | This is recorded in the saga's history, not in the audit.
consumer-reset | Move position | Moving back delivers events again. Moving forward skips them.
consumer-delete | Delete | Only for a consumer that is gone for good: its position is forgotten.
dead-retry | Retry delivery | The consumer must be running.
dead-drop | Drop delivery | The events are never delivered. Those that waited behind them go on.
notification-resend | Resend | A held message may then arrive twice. This is recorded with the message, not in the audit.
notification-settle | Settle | The message is closed without sending it. This is recorded with the message, not in the audit.
correct | Book the correction | This moves money, once only. It is a transfer, so the page's log records it and the audit does not.";

#[derive(Clone, Copy)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) caution: &'static str,
}

impl Kind {
    pub(super) fn find(name: &str) -> Option<Self> {
        let mut lines = KINDS.lines().filter_map(|line| line.split_once(" | "));
        let (name, rest) = lines.find(|line| line.0 == name)?;
        let (label, caution) = rest.split_once(" | ")?;
        Some(Self { name, label, caution })
    }

    pub(super) fn is_manual(self) -> bool {
        ["-commit", "-abort", "-as-peers", "-done", "-skip", "-settle"]
            .iter()
            .any(|end| self.name.ends_with(end))
    }

    /// Whether the operator must type the command's subject to confirm it.
    pub(super) fn needs_typed_confirmation(self) -> bool {
        ["commit", "abort", "as-peers", "retire", "correct"]
            .iter()
            .any(|end| self.name.ends_with(end))
    }
}

/// A button for each of the commands in `names`. This is the only place that makes one, and it makes none for a viewer.
pub(crate) fn buttons(visit: &Visit, names: &str, about: &[(&str, &str)]) -> Line {
    let kinds = names
        .split(' ')
        .filter(|_| visit.session.is_operator)
        .filter_map(Kind::find);
    kinds
        .map(|kind| {
            Piece::Button(
                kind.label,
                href("/order", &[&[("do", kind.name)], about].concat()),
            )
        })
        .collect()
}
