//! Finds which modules of a crate import each other, and checks that they form no cycle.
//!
//! Modules are compared with their siblings. A module and its own children count as one unit, because the children
//! usually add methods to a type that the parent defines.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::sources;

/// Each name with the names that it imports.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

/// The names in a path, from the root of the crate.
type Path = Vec<String>;

/// The paths that each module of one crate mentions.
struct Crate(BTreeMap<Path, Vec<Path>>);

/// The imports among the modules of each source directory, such as `coordinator/src/` or `coordinator/src/grpc/`.
pub(crate) fn graphs() -> Result<BTreeMap<String, Graph>> {
    let mut crates = BTreeMap::<String, Crate>::new();
    for source in sources(&[".rs"])?.iter().filter(|source| !source.is_test()) {
        if let Some((root, file)) = source.name.split_once("/src/") {
            let one = crates.entry(root.into()).or_insert(Crate(BTreeMap::new()));
            one.add(file, &source.shipped());
        }
    }
    let mut graphs = BTreeMap::new();
    for (root, one) in crates {
        let named = |(directory, graph)| (format!("{root}/src/{directory}"), graph);
        graphs.extend(one.graphs().into_iter().map(named));
    }
    Ok(graphs)
}

impl Crate {
    fn add(&mut self, file: &str, text: &str) {
        let mut module = Path::from_iter(file.trim_end_matches(".rs").split('/').map(String::from));
        module.pop_if(|name| ["mod", "lib", "main"].contains(&name.as_str()));
        let mentioned = paths(text).into_iter().map(|path| absolute(&module, path));
        let mentioned = Vec::from_iter(mentioned);
        self.0.entry(module).or_default().extend(mentioned);
    }

    /// The module that defines an item. A name that a module only imports or exports again is followed to its source.
    fn home(&self, path: &[String]) -> Path {
        let is_module = |end: &usize| self.0.contains_key(&path[..*end]);
        let (module, rest) = path.split_at((0..=path.len()).rfind(is_module).unwrap_or(0));
        let is_source = |other: &&Path| {
            let from = &other[..other.len().saturating_sub(1)];
            rest.first() == other.last() && from != module && self.0.contains_key(from)
        };
        let source = self.0.get(module).and_then(|paths| paths.iter().find(is_source));
        source.map_or(module, |source| &source[..source.len() - 1]).into()
    }

    fn graphs(&self) -> BTreeMap<String, Graph> {
        let directory = |parent: &[String]| parent.iter().map(|name| name.clone() + "/").collect();
        let mut graphs = BTreeMap::<String, Graph>::new();
        for (module, paths) in &self.0 {
            if let Some((name, parent)) = module.split_last() {
                let graph = graphs.entry(directory(parent)).or_default();
                graph.entry(name.clone()).or_default();
            }
            for home in paths.iter().map(|path| self.home(path)) {
                if let Some(fork) = module.iter().zip(&home).position(|(ours, theirs)| ours != theirs) {
                    let graph = graphs.entry(directory(&module[..fork])).or_default();
                    let imports = graph.entry(module[fork].clone()).or_default();
                    imports.insert(home[fork].clone());
                }
            }
        }
        graphs
    }
}

fn absolute(module: &[String], path: Path) -> Path {
    let mut absolute = module.to_vec();
    for name in path {
        match name.as_str() {
            "crate" => absolute.clear(),
            "super" => drop(absolute.pop()),
            "self" => {}
            _ => absolute.push(name),
        }
    }
    absolute
}

/// Every path of two or more names in a text. `a::{b, c}` gives `a::b` and `a::c`.
fn paths(text: &str) -> Vec<Path> {
    let (mut found, mut groups, mut path) = (Vec::new(), Vec::<Path>::new(), Path::new());
    let text = text.replace("::{", "\u{1}").replace("::", "\u{2}");
    for piece in text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_') {
        let end = piece.chars().next_back().unwrap_or_default();
        let name = &piece[..piece.len() - end.len_utf8()];
        if !name.is_empty() {
            path.push(name.into());
        }
        if end == '\u{1}' {
            groups.push(std::mem::take(&mut path));
        } else if end != '\u{2}' && !path.is_empty() {
            found.push([groups.concat(), std::mem::take(&mut path)].concat());
        }
        if end == '}' {
            groups.pop();
        }
    }
    found.retain(|path| path.len() > 1);
    found
}

/// The part of a graph that lies on cycles, or between two cycles.
fn cycles(mut graph: Graph) -> Graph {
    for _ in 0..graph.len() {
        let imported = BTreeSet::from_iter(graph.values().flatten().cloned());
        graph.retain(|name, imports| imported.contains(name) && !imports.is_empty());
        let remaining = BTreeSet::from_iter(graph.keys().cloned());
        for imports in graph.values_mut() {
            imports.retain(|name| remaining.contains(name));
        }
    }
    graph
}

#[test]
fn a_cycle_is_found_through_groups_parents_and_exports() {
    let in_cycles = |last: &str| {
        let mut one = Crate(BTreeMap::new());
        one.add("lib.rs", "mod a;\npub use c::{Other, Thing};\n");
        one.add("a/mod.rs", "mod inner;\n");
        one.add("a/inner.rs", "use super::super::b::B;\n");
        one.add("b.rs", "use crate::{d::{D, E}, Thing};\n");
        one.add("c.rs", last);
        one.add("d.rs", "");
        Vec::from_iter(cycles(one.graphs()[""].clone()).into_keys())
    };
    assert_eq!(in_cycles("fn f() { crate::a::g(); }\n"), ["a", "b", "c"]);
    assert!(in_cycles("fn f() { crate::d::g(); }\n").is_empty());
}

#[test]
fn the_modules_of_a_directory_form_no_cycle() -> Result<()> {
    let mut found = String::new();
    // A simulated world and its parts know each other by design, so test code is not checked.
    for (directory, graph) in graphs()?
        .into_iter()
        .filter(|(name, _)| !name.starts_with("tests/"))
    {
        for (module, imports) in cycles(graph) {
            found += &format!("{directory}{module} imports {imports:?}\n");
        }
    }
    assert!(found.is_empty(), "these modules import each other:\n{found}");
    Ok(())
}
