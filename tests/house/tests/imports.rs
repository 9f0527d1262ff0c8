//! Who may import whom, among folders, crates and the modules of a crate. A table's line is `importer: what it may import`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use crate::modules::{Graph, graphs};
use crate::sources;

/// The top-level folders, from the lowest layer to the highest. Participant libraries may also use the client.
const FOLDERS: &str = "
    proto:
    runtime: proto
    coordinator: proto runtime
    participant: proto runtime waits
    examples: proto runtime coordinator participant
    tools: proto runtime coordinator participant examples
    tests: proto runtime coordinator participant examples tools";

/// Our crates without the prefix `covenant-`. Development dependencies are free.
const CRATES: &str = "
    rules:
    proto:
    base:
    journal: base
    fault:
    net: base fault
    postgres-login: net
    pki: base net
    monitor: base net
    trace: net rules
    saga: proto rules
    agent: rules
    losses: agent codec proto rules
    waits: proto
    codec: proto rules
    cluster: journal net postgres-login proto
    http: base codec net proto saga
    coordinator: agent cluster http net codec fault journal losses monitor proto rules saga trace waits
    participant: net codec fault monitor proto rules trace waits
    ledger: codec fault journal participant proto rules
    postgres: codec fault participant postgres-login rules
    postgres-ledger: ledger participant postgres rules
    database: postgres-login agent client codec losses net participant postgres proto rules
    servers:
    sim: codec fault ledger rules
    bench: rules
    client: net proto rules
    sql: agent client proto rules
    kit: base net client codec journal ledger servers proto rules shop
    loadtest: net pki client codec database fault journal kit monitor servers proto sql
    operator: agent client codec kit proto saga
    page: client kit net notify operator proto reconcile
    reconcile: operator notify client codec kit proto rules
    site: base agent client codec coordinator database journal kit proto rules
    conformance: client codec fault kit proto rules
    relay: postgres-login client codec fault monitor net outbox postgres proto rules
    notify: postgres-login base client kit monitor net postgres outbox relay rules
    action: postgres-login client postgres proto rules
    outbox: proto
    model: rules
    house:
    rules-tests:
    saga-sim: proto saga
    agent-sim: agent losses rules
    waits-sim: proto waits
    covenant: postgres-login base agent database sql operator page cluster http net pki client codec coordinator fault journal kit ledger loadtest conformance reconcile \
        relay notify shop site outbox monitor participant postgres postgres-ledger servers proto rules saga trace";

/// The subjects know nothing of the loop, so each can be tested without it.
const COORDINATOR: &str = "
    backup:
    clock:
    config:
    error: config
    refusal: clock
    databases: clock refusal
    feed: clock config refusal
    sagas: clock config error refusal
    transactions: config error feed refusal sagas
    operators: databases transactions
    storage: clock config error feed sagas transactions
    driver: clock config databases error feed operators refusal sagas storage transactions
    monitoring: clock databases driver feed operators refusal sagas
    grpc: backup clock config databases driver error feed monitoring operators refusal sagas transactions
    lifecycle: backup clock config driver error grpc monitoring sagas storage";

const PARTICIPANT: &str = "
    admin: error handle
    config: error
    driver: config error handle link logged resource session tally
    error:
    handle: config error tally
    history: resource
    link: config error session
    logged:
    monitor: handle tally
    participant: config driver error handle link resource
    resource: error logged waits
    session: config error history waits
    suite: error logged resource
    tally:
    waits:";

const AGENT: &str = "
    problem:
    error: problem
    servers: error problem
    stored: error servers
    agent: error problem servers stored
    operator: error problem servers stored";

/// The crates that the user docs show.
const PUBLIC: [&str; 6] = ["proto", "client", "participant", "sql", "action", "outbox"];

/// The packages below `covenant.jta.internal` in Java. All but the first may also use the errors of the API.
const JTA: &str = "
    support:
    hooks:
    text:
    settings: support
    protocol: support
    xa: support protocol
    transaction: support text settings protocol xa
    postgres: support text protocol transaction
    mysql: support text protocol transaction
    plain: support text protocol xa transaction
    commit: support protocol transaction postgres plain
    jdbc: support hooks text settings protocol xa transaction postgres mysql plain";

/// Which files may name the wire types, by crate. Events, consumers and sagas have no other type.
const WIRE_FILES: &[(&str, &[&str])] = &[
    (
        "coordinator/src",
        &[
            "grpc/",
            "backup.rs",
            "transactions/send_queue.rs",
            "transactions/reply_queue.rs",
            "feed/",
            "driver/feed.rs",
            "storage/appender.rs",
            "databases/lock_waits.rs",
            "sagas/",
            "clock.rs",
            "databases/agents.rs",
            "databases/holds.rs",
            "databases/lookups.rs",
            "databases/resources.rs",
            "databases/wait_graph.rs",
            "driver/databases/lock_waits.rs",
            "monitoring/awaited_services.rs",
        ],
    ),
    (
        "participant/src",
        &[
            "admin.rs",
            "history.rs",
            "link.rs",
            "session.rs",
            "resource.rs",
            "waits.rs",
        ],
    ),
    ("proto/rules/src", &[]),
    ("runtime/journal/src", &[]),
];

fn fits(mut graph: Graph, table: &str) {
    for (name, allowed) in table.lines().filter_map(|line| line.trim().split_once(':')) {
        let mut used = graph.remove(name).unwrap_or_else(|| panic!("{name} is gone"));
        used.retain(|import| !allowed.split(' ').any(|one| one == import));
        assert!(used.is_empty(), "{name} may not import {used:?}");
    }
    assert!(graph.is_empty(), "not in the table: {graph:?}");
}

/// The top-level folder of each of our crates, and the crates that it imports. Names have no prefix `covenant-`.
fn crates() -> Result<(BTreeMap<String, String>, Graph)> {
    let (mut folders, mut graph) = (BTreeMap::new(), Graph::new());
    for source in sources(&["/Cargo.toml"])? {
        let manifest: toml::Table = source.text.parse()?;
        let ours = |kind: &str| {
            let names = manifest
                .get(kind)
                .and_then(toml::Value::as_table)
                .into_iter()
                .flatten();
            BTreeSet::from_iter(
                names.filter_map(|(name, _)| Some(name.strip_prefix("covenant-")?.to_owned())),
            )
        };
        assert!(ours("build-dependencies").is_empty(), "{}", source.name);
        let name = manifest["package"]["name"]
            .as_str()
            .unwrap_or_default()
            .replace("covenant-", "");
        folders.insert(
            name.clone(),
            source.name.split('/').next().unwrap_or_default().to_owned(),
        );
        graph.insert(name, ours("dependencies"));
    }
    Ok((folders, graph))
}

#[test]
fn no_folder_imports_a_higher_one() -> Result<()> {
    let (folders, graph) = crates()?;
    let mut imported = Graph::new();
    for (name, imports) in &graph {
        let folder = &folders[name];
        let is_exception = |import: &&String| folder == "participant" && *import == "client";
        let others = imports.iter().filter(|import| !is_exception(import));
        let others = others
            .map(|import| folders[import].clone())
            .filter(|other| other != folder);
        imported.entry(folder.clone()).or_default().extend(others);
    }
    fits(imported, FOLDERS);
    Ok(())
}

#[test]
fn crates_import_only_whom_they_may() -> Result<()> {
    let (folders, mut graph) = crates()?;
    // Examples are bounded by their folder, and tests may import anything.
    let is_free = |name: &str| folders[name] == "examples" || ["tests", "soak", "programs"].contains(&name);
    graph.retain(|name, _| !is_free(name));
    fits(graph, CRATES);
    Ok(())
}

#[test]
fn every_library_crate_but_the_public_ones_says_that_it_is_internal() -> Result<()> {
    for source in sources(&["/Cargo.toml"])? {
        let is_program = ["tests/", "examples/", "tools/cli/"]
            .iter()
            .any(|one| source.name.starts_with(one));
        let is_public = PUBLIC
            .iter()
            .any(|name| source.text.contains(&format!("\nname = \"covenant-{name}\"")));
        let is_internal = source.text.contains("\ndescription = \"Internal. ");
        assert_eq!(is_internal, !is_public && !is_program, "{}", source.name);
    }
    Ok(())
}

#[test]
fn modules_import_only_whom_they_may() -> Result<()> {
    let graphs = graphs()?;
    fits(graphs["coordinator/src/"].clone(), COORDINATOR);
    fits(graphs["participant/src/"].clone(), PARTICIPANT);
    fits(graphs["participant/database/src/"].clone(), AGENT);
    Ok(())
}

#[test]
fn the_packages_of_the_transaction_manager_import_only_whom_they_may() -> Result<()> {
    let is_error = |class: &str| class.ends_with("Exception") || ["Effect", "Errors"].contains(&class);
    let mut graph = Graph::new();
    for source in sources(&[".java"])? {
        let Some((package, _)) =
            (source.name.split_once("/jta/internal/")).and_then(|(_, file)| file.split_once('/'))
        else {
            continue;
        };
        let imports = graph.entry(package.into()).or_default();
        for mention in source.text.split("covenant.jta.").skip(1) {
            let mut names = mention.split(|c: char| !c.is_alphanumeric());
            match (names.next(), names.next()) {
                (Some("internal"), Some(other)) if other != package => imports.extend([other.into()]),
                (Some("internal" | "" | "TransactionObserver") | None, _) => {}
                (Some(class), _) if is_error(class) && package != "support" => {}
                (Some(class), _) => imports.extend([class.into()]),
            }
        }
    }
    fits(graph, JTA);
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
