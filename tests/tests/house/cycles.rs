//! The modules of the command and of its libraries import each other in one direction only.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::{imports, sources};

const ROOTS: [&str; 6] = [
    "coordinator/cli/src/",
    "coordinator/cli/src/commands/",
    "coordinator/cli/kit/src/",
    "coordinator/loadtest/src/",
    "coordinator/reconcile/src/",
    "participant/conformance/src/",
];

#[test]
fn the_modules_of_the_command_form_no_cycle() -> Result<()> {
    let sources = sources(&[".rs"])?;
    for root in ROOTS {
        let mut graph: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for source in sources.iter().filter(|source| !source.is_test()) {
            let Some(path) = source.name.strip_prefix(root) else {
                continue;
            };
            let module = path.split(['/', '.']).next().unwrap_or_default();
            let mut text = source.shipped();
            if root.ends_with("commands/") {
                text = text.replace("crate::", "").replace("commands::", "crate::");
            }
            let depth = path.trim_end_matches("/mod.rs").split('/').count();
            let used = imports(&text.replace(&"super::".repeat(depth), "crate::"));
            let others = used.into_iter().filter(|used| used != module);
            graph.entry(module.to_owned()).or_default().extend(others);
        }
        assert!(graph.len() > 1, "{root} has no modules");
        // Each round removes the modules that import none of the remaining ones.
        for _ in 0..graph.len() {
            let remaining = graph.keys().cloned().collect();
            graph.retain(|_, used| !used.is_disjoint(&remaining));
        }
        assert!(graph.is_empty(), "a cycle in {root}: {graph:?}");
    }
    Ok(())
}
