//! Reads the tables of state against event in the tests of both machines.

/// Pairs each unindented line of the table with what its indented `states: expected` lines expect in `state`.
pub(crate) fn column<'a>(table: &'a str, state: &str) -> alloc::vec::Vec<(&'a str, &'a str)> {
    let lines: alloc::vec::Vec<&str> = table.trim().lines().collect();
    let cell = |row: &[&'a str]| {
        let mut cells = row[1..].iter().filter_map(|line| line.split_once(": "));
        let found = cells.find(|(states, _)| states.split(' ').any(|one| one == state || one == "else"));
        (row[0], found.expect("every state is in every row").1)
    };
    let rows = lines.chunk_by(|_, next| next.starts_with(' '));
    rows.map(cell).collect()
}
