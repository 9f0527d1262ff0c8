//! Tests the harness's module `console`.

use anyhow::Result;
use covenant_tests::console::steps;

#[test]
fn the_convention_is_read_as_it_is_written() -> Result<()> {
    let text = "```sh\n$ rm\n```\n```console\n$ serve &\nsays\n$ x\n[exit 3]\n```\n$ no\n";
    let steps = steps(text)?;
    let read = Vec::from_iter(
        steps
            .iter()
            .map(|one| (&*one.line, one.stays, one.exit, &*one.shown)),
    );
    assert_eq!(read, [("serve", true, 0, "says\n"), ("x", false, 3, "")]);
    Ok(())
}
