//! Who may import whom, among crates and among the modules of a crate. A table's line is `importer: what it may import`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::sources;

/// Our crates without the prefix `covenant-`. Development dependencies are free.
const CRATES: &str = "
    rules:
    proto:
    journal:
    fault:
    net: fault
    pki: net
    monitor: net
    backup: journal proto
    trace: net rules
    saga: proto rules
    codec: proto rules
    cluster: journal net proto
    coordinator: cluster net backup codec fault journal monitor proto rules saga trace
    participant: net codec fault monitor proto rules trace
    ledger: codec fault journal participant proto rules
    postgres: net codec fault participant rules
    postgres-ledger: ledger participant postgres rules
    postgres-server:
    sim: codec fault ledger rules
    bench: rules
    client: net proto
    kit: net client codec journal ledger postgres-server proto rules
    loadtest: net pki client codec fault journal kit monitor postgres-server proto
    operator: client codec kit proto saga
    page: client kit net notify operator reconcile
    reconcile: notify client codec kit proto rules
    conformance: client codec fault kit proto rules
    relay: client codec fault monitor net outbox postgres proto
    notify: client kit monitor net postgres outbox relay
    action: client postgres proto
    outbox: proto
    shop: action client kit outbox
    model: rules
    saga-sim: proto saga
    covenant: operator page cluster net pki backup client codec coordinator fault journal kit ledger loadtest conformance reconcile \
        relay notify shop outbox monitor participant postgres postgres-ledger postgres-server proto rules saga trace";

const COORDINATOR: &str = "
    actions: clock questions refusal sightings
    answers: refusal unconfirmed
    archive: damage error unconfirmed
    clock:
    config:
    crash: error
    damage: error
    driver: actions sagas answers archive clock config crash error feed outbox questions recovery refusal tally unconfirmed
    error: config
    etag:
    feed: clock config refusal
    grpc: actions sagas answers archive clock config driver error etag feed needs outbox refusal services unconfirmed
    lib:
    monitor: clock driver feed needs refusal services tally
    needs: clock driver refusal services
    outbox: questions
    questions: refusal
    restore: error recovery
    recovery: archive clock config crash damage error feed sagas
    refusal: clock
    sagas: clock config error
    life: config crash driver error grpc monitor recovery standby
    server: config crash driver error life recovery
    services: driver sightings
    sightings:
    standby: error recovery
    tally:
    unconfirmed:";

const PARTICIPANT: &str = "
    admin: error handle
    config: error
    driver: config error handle link logged resource session tally
    error:
    handle: config error tally
    history: resource
    lib: admin config error handle logged monitor participant resource suite tally
    link: config error session
    logged:
    monitor: handle tally
    participant: config driver error handle link resource
    resource: error logged
    session: config error history
    suite: error logged resource
    tally:";

/// Which files may name the wire types, by crate. Events, consumers and sagas have no other type.
const WIRE_FILES: &[(&str, &[&str])] = &[
    (
        "coordinator/src",
        &[
            "grpc/",
            "outbox.rs",
            "answers.rs",
            "feed/",
            "driver/events.rs",
            "sagas/",
            "actions.rs",
            "questions.rs",
            "services.rs",
            "sightings.rs",
        ],
    ),
    (
        "participant/src",
        &["admin.rs", "history.rs", "link.rs", "session.rs", "resource.rs"],
    ),
    ("proto/rules/src", &[]),
    ("runtime/journal/src", &[]),
];

/// These have no table; their modules must only form no cycle.
const ROOTS: [&str; 6] = [
    "tools/cli/src/",
    "tools/cli/src/commands/",
    "tools/kit/src/",
    "tools/loadtest/src/",
    "tools/reconcile/src/",
    "tools/conformance/src/",
];

type Graph = BTreeMap<String, BTreeSet<String>>;

fn fits(mut graph: Graph, table: &str) {
    for (name, allowed) in table.lines().filter_map(|line| line.trim().split_once(':')) {
        let mut used = graph.remove(name).unwrap_or_else(|| panic!("{name} is gone"));
        used.retain(|import| !allowed.split(' ').any(|one| one == import));
        assert!(used.is_empty(), "{name} may not import {used:?}");
    }
    assert!(graph.is_empty(), "not in the table: {graph:?}");
}

/// The top modules below a directory, each with the others that it imports.
fn modules(root: &str) -> Result<Graph> {
    let mut texts = BTreeMap::<String, String>::new();
    for source in sources(&[".rs"])?.iter().filter(|source| !source.is_test()) {
        if let Some(path) = source.name.strip_prefix(root) {
            let mut text = source.shipped();
            if root.ends_with("commands/") {
                text = text.replace("crate::", "").replace("commands::", "crate::");
            }
            let to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
            let module = path.split(['/', '.']).next().unwrap_or_default();
            *texts.entry(module.into()).or_default() += &text.replace(&to_root, "crate::");
        }
    }
    // A type that lib.rs exports again counts as its module.
    let exports = texts.get("lib").map_or("", String::as_str).split(';');
    let exports = exports.filter_map(|line| {
        line.trim()
            .strip_prefix("pub use ")?
            .trim_start_matches("crate::")
            .split_once("::")
    });
    let home = |name: &str| {
        let export = exports
            .clone()
            .find(|(_, names)| names.split(ends_a_name).any(|one| one == name));
        export.map_or(name, |(module, _)| module).to_owned()
    };
    let used = |(module, text): (&String, &String)| {
        let used = imports(text).into_iter().map(home);
        let used = used.filter(|used| texts.contains_key(used));
        (module.clone(), used.filter(|used| used != module).collect())
    };
    Ok(texts.iter().map(used).collect())
}

fn ends_a_name(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}

/// The first name of every path behind a `crate::`.
fn imports(text: &str) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    for path in text.split("crate::").skip(1) {
        let mut depth = 0;
        for piece in path.split_inclusive(['{', '}', ',']) {
            let name = piece.trim().split(ends_a_name).next();
            found.extend(name.filter(|name| depth <= 1 && !name.is_empty()));
            depth += i32::from(piece.ends_with('{')) - i32::from(piece.ends_with('}'));
            if depth == 0 || !path.starts_with('{') {
                break;
            }
        }
    }
    found
}

#[test]
fn imports_are_found_in_groups_and_alone() {
    let found = imports("use crate::{Config, input::{A, B}, Error};\nuse crate::outbox::{C, D};\n");
    assert_eq!(found, ["Config", "Error", "input", "outbox"].into());
}

#[test]
fn crates_import_only_whom_they_may() -> Result<()> {
    let mut graph = Graph::new();
    for source in sources(&["/Cargo.toml"])? {
        let manifest: serde_json::Value = toml::from_str(&source.text)?;
        let ours = |kind: &str| {
            let names = manifest[kind].as_object().into_iter().flatten();
            BTreeSet::from_iter(
                names.filter_map(|(name, _)| Some(name.strip_prefix("covenant-")?.to_owned())),
            )
        };
        assert!(ours("build-dependencies").is_empty(), "{}", source.name);
        let name = manifest["package"]["name"].as_str().unwrap();
        graph.insert(name.replace("covenant-", ""), ours("dependencies"));
    }
    graph.remove("tests");
    fits(graph, CRATES);
    Ok(())
}

#[test]
fn modules_import_only_whom_they_may_and_form_no_cycle() -> Result<()> {
    fits(modules("coordinator/src/")?, COORDINATOR);
    fits(modules("participant/src/")?, PARTICIPANT);
    for root in ROOTS {
        let mut graph = modules(root)?;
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

#[test]
fn only_some_files_name_wire_types_and_only_the_journal_knows_sled() -> Result<()> {
    for source in sources(&[".rs"])?.iter().filter(|source| !source.is_test()) {
        let (name, text) = (&source.name, source.shipped());
        for (root, files) in WIRE_FILES.iter().filter(|(root, _)| name.starts_with(root)) {
            let may = files.iter().any(|file| name[root.len() + 1..].starts_with(file));
            assert!(may || !text.contains("covenant_proto::"), "wire types in {name}");
        }
        let may = name.starts_with("runtime/journal/");
        assert!(may || !text.contains("sled::"), "{name} knows sled");
    }
    Ok(())
}
