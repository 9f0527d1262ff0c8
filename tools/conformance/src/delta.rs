//! Measures how the numbers in a probe's output change, so that one effect can be told from two.
//!
//! The first COMMIT of a run sets the expected change. If more than numbers changes, only "changed or not" can be checked.

/// The change of each number in a text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Delta(Vec<i128>);

impl Delta {
    /// Compares two texts; `None` if they differ in more than their numbers.
    pub(crate) fn between(before: &str, after: &str) -> Option<Self> {
        let (words, old) = numbers(before)?;
        let (same, new) = numbers(after)?;
        let moved = old.iter().zip(new).map(|(old, new)| new.saturating_sub(*old));
        (words == same).then(|| Self(moved.collect()))
    }
}

/// Returns the text with `#` in place of each number, and the numbers; `None` if one overflows.
fn numbers(text: &str) -> Option<(String, Vec<i128>)> {
    let (mut words, mut found) = (String::new(), Vec::new());
    let mut rest = text;
    while let Some(at) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, from) = rest.split_at(at);
        let end = from.find(|c: char| !c.is_ascii_digit()).unwrap_or(from.len());
        let number: i128 = from[..end].parse().ok()?;
        // A dash after a letter or digit is a hyphen, not a minus sign.
        let unsigned = before
            .strip_suffix('-')
            .filter(|before| !before.ends_with(|c: char| c.is_alphanumeric()));
        words.push_str(unsigned.unwrap_or(before));
        words.push('#');
        found.push(if unsigned.is_some() { -number } else { number });
        rest = &from[end..];
    }
    words.push_str(rest);
    Some((words, found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_what_each_number_moved_by() {
        let step = |before, after| Delta::between(before, after);
        let one = step("run-1 plenty 10, one 1", "run-1 plenty 9, one 1");
        assert_eq!(one, Some(Delta(vec![0, -1, 0])));
        assert_eq!(step("run-1 plenty 9, one 1", "run-1 plenty 8, one 1"), one);
        assert_ne!(step("run-1 plenty 9, one 1", "run-1 plenty 7, one 1"), one);
        assert_eq!(step("sum 1", "sum -1"), Some(Delta(vec![-2])));
        assert_eq!(step("a", "a b"), None);
        assert_eq!(step("", ""), Some(Delta(Vec::new())));
        assert_eq!(step(&"9".repeat(60), "1"), None);
    }
}
