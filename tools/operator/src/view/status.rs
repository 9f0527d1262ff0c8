//! Shows the coordinator's status, and for each problem the command to run next.

use std::collections::BTreeMap;

use covenant_kit::object::Object;
use covenant_kit::table::{Column, Table, column};
use covenant_proto::v1;
use covenant_proto::v1::Outage;
use serde_json::json;

use super::{database, in_doubt, lineage, lists, state, strip, text, time, xid};
use covenant_kit::parse::{option, quoted};

const SUMMARY: &[Column] = &[
    column("STATE", "state"),
    column("SINCE", "started"),
    column("UNFINISHED", "transactions").right(),
    column("IN-DOUBT", "in_doubt").right(),
    column("UNCONFIRMED-ABORTS", "unconfirmed_aborts").right(),
    column("HEURISTICS", "heuristics").right(),
    column("QUARANTINED", "quarantined").right(),
    column("JOINED", "joined"),
    column("STORE", "store"),
    column("UNDECIDABLE", "undecidable").right(),
    column("OPEN-SAGAS", "open_sagas").right(),
    column("STUCK-SAGAS", "stuck_sagas").right(),
];

const NEEDS: &[Column] = &[
    column("NEEDS-A-PERSON", "code"),
    column("PARTICIPANT", "participant"),
    column("TRANSACTION", "transaction_id"),
    column("WHY", "detail"),
    column("NEXT", "next"),
];

/// The columns of [`consumer`].
pub const CONSUMERS: &[Column] = &[
    column("CONSUMER", "name"),
    column("CONNECTED", "connected"),
    column("POSITION", "position").right(),
    column("LAG", "lag").right(),
    column("OLDEST-UNACKNOWLEDGED", "oldest_unacknowledged"),
    column("MISSED", "missed").right(),
    column("DEAD-LETTERS", "dead_letters").right(),
    column("PROBLEM", "problem"),
];

/// A consumer of the feed.
pub fn consumer(one: &v1::Consumer) -> Object {
    Object::default()
        .with("name", &one.name)
        .with("connected", one.connected)
        .with("position", one.position)
        .with("lag", one.lag)
        .with("oldest_unacknowledged", time(one.oldest_unacknowledged))
        .with("retention_used", one.retention_used)
        .with("missed", one.missed)
        .with("dead_letters", one.dead_letters)
        .with("problem", text(&one.problem))
        .with("stalled", one.stalled)
}

/// The columns of a cluster's members.
pub const MEMBERS: &[Column] = &[
    column("COORDINATOR", "name"),
    column("ADDRESS", "address"),
    column("ROLE", "role"),
    column("BEHIND-BYTES", "behind_bytes").right(),
    column("VERSION", "version"),
];

/// The columns of the size of etcd's database.
pub(crate) const ETCD: &[Column] = &[
    column("ETCD-BYTES", "database_bytes").right(),
    column("ETCD-USED-BYTES", "database_used_bytes").right(),
    column("ETCD-QUOTA-BYTES", "quota_bytes").right(),
];

/// The columns of the size of a cluster's store.
pub fn store(cluster: &v1::ClusterView) -> &'static [Column] {
    const POSTGRES: &[Column] = &[column("LOG-TABLES-BYTES", "database_bytes").right()];
    if cluster.log.starts_with("postgres") {
        POSTGRES
    } else {
        ETCD
    }
}

/// The coordinators of a shared log.
pub fn cluster(one: &v1::ClusterView) -> Object {
    let known = |bytes: u64| (bytes > 0).then_some(bytes);
    let member = |one: &v1::ClusterMember| {
        Object::default()
            .with("name", &one.name)
            .with("address", &one.address)
            .with("role", strip(one.role().as_str_name(), "MEMBER_ROLE_"))
            .with("behind_bytes", one.behind_bytes)
            .with("version", &one.version)
    };
    Object::default()
        .with("log", &one.log)
        .with("term", one.term)
        .with_list("members", one.members.iter().map(member))
        .with("kept_bytes", one.kept_bytes)
        .with("max_kept_bytes", one.max_kept_bytes)
        .with("problem", text(&one.problem))
        .with("answered_by", &one.answered_by)
        .with("database_bytes", known(one.database_bytes))
        .with("database_used_bytes", known(one.database_used_bytes))
        .with("quota_bytes", known(one.quota_bytes))
}

/// The columns of [`security`].
pub const SECURITY: &[Column] = &[
    column("TLS", "tls"),
    column("INSECURE", "insecure"),
    column("CLEAR-CONNECTIONS", "clear_connections").right(),
    column("TLS-CONNECTIONS", "tls_connections").right(),
    column("NEXT-EXPIRY", "next_expiry"),
    column("YOU", "identities"),
];

/// How the coordinator's ports are protected.
pub fn security(one: &v1::Security) -> Object {
    let certificate = |one: &v1::CertificateInUse| {
        Object::default()
            .with("holder", &one.holder)
            .with("name", &one.name)
            .with("serial", &one.serial)
            .with("expires", time(one.expires))
    };
    Object::default()
        .with("tls", one.tls)
        .with("insecure", one.insecure)
        .with("clear_connections", one.clear_connections)
        .with("tls_connections", one.tls_connections)
        .with(
            "next_expiry",
            time(one.certificates.first().and_then(|first| first.expires)),
        )
        .with_list("certificates", one.certificates.iter().map(certificate))
        .with("identities", &one.identities)
}

/// [`with_databases`] for a coordinator that has none.
pub fn of(one: &v1::GetStatusResponse, endpoint: &str) -> (Object, Vec<Table>) {
    with_databases(one, &[], endpoint)
}

/// The status as an object and as tables. `endpoint` is the `--endpoint` option to add to suggested commands.
pub fn with_databases(
    one: &v1::GetStatusResponse,
    databases: &[v1::Database],
    endpoint: &str,
) -> (Object, Vec<Table>) {
    let counts = one.counts.iter();
    let counts: BTreeMap<_, _> = counts
        .filter_map(|of| Some((state(of.state)?, of.count)))
        .collect();
    let shown = Object::default()
        .with("state", strip(one.state().as_str_name(), "SERVER_STATE_"))
        .with("store", &one.store)
        .with("started", time(one.started))
        .with("lineage", lineage(one.lineage))
        .with("incarnation", one.incarnation.map(|start| start.counter))
        .with("transactions", &counts)
        .with("in_doubt", one.in_doubt)
        .with("unconfirmed_aborts", one.unconfirmed_aborts)
        .with("oldest_in_doubt", time(one.oldest_in_doubt))
        .with("heuristics", one.heuristics)
        .with("quarantined", one.quarantined)
        .with("joined", one.joined)
        .with("participants", one.participants)
        .with_list("consumers", one.consumers.iter().map(consumer))
        .with_list("needs", one.needs.iter().map(|one| need(one, endpoint)))
        .with("total_needs", one.total_needs)
        .with_object("security", security(&one.security.clone().unwrap_or_default()))
        .with_object("cluster", one.cluster.as_ref().map(cluster))
        .with("etag", &one.etag)
        .with("undecidable", one.undecidable)
        .with("open_sagas", one.sagas.as_ref().map(|sagas| sagas.open))
        .with("stuck_sagas", one.sagas.as_ref().map(|sagas| sagas.stuck))
        .with_list("services", lists::services(one))
        .with_list("databases", databases.iter().map(database::database));
    let mut summary = json!(shown);
    summary["transactions"] = counts.values().sum::<u64>().into();
    summary["joined"] = format!("{}/{}", one.joined, one.participants).into();
    let mut tables = vec![Table::of(SUMMARY, [summary], false)];
    if let Some(found) = one.security.as_ref().filter(|found| found.tls || found.insecure) {
        tables.push(Table::of(SECURITY, [security(found)], false));
    }
    if let Some(found) = &one.cluster {
        tables.push(Table::of(MEMBERS, cluster(found).list("members"), false));
        tables.push(Table::of(store(found), [cluster(found)], false));
    }
    if !databases.is_empty() {
        let rows = database::in_order(databases).into_iter().map(database::database);
        tables.push(Table::of(database::DATABASES, rows, false));
    }
    for (columns, key) in [
        (CONSUMERS, "consumers"),
        (lists::SERVICES, "services"),
        (NEEDS, "needs"),
    ] {
        let is_first = key == "needs" && databases.len() > database::FEW;
        if !shown.list(key).is_empty() {
            let at = if is_first { 1 } else { tables.len() };
            tables.insert(at, Table::of(columns, shown.list(key), false));
        }
    }
    (shown, tables)
}

fn need(one: &v1::Need, endpoint: &str) -> Object {
    Object::default()
        .with("code", &one.code)
        .with("detail", &one.detail)
        .with("participant", text(&one.participant))
        .with("transaction_id", text(&one.transaction_id))
        .with("next", next_command(one, endpoint))
        .with("saga_id", text(&one.saga_id))
        .with("xid", xid(one.xid))
}

/// The command that shows the details of a problem that needs an operator.
pub fn next_command(need: &v1::Need, endpoint: &str) -> String {
    match (&*need.code, &*need.transaction_id, &*need.participant) {
        ("QUARANTINED", ..) => format!("covenant quarantine list{endpoint}"),
        ("CONSUMER_BEHIND" | "CONSUMER_STALLED" | "EVENTS_EXPIRED", ..) => {
            format!("covenant event consumer list{endpoint}")
        }
        ("SAGA_STUCK", ..) => format!("covenant saga list --state stuck{endpoint}"),
        ("SAGA_DELAYED", ..) => format!("covenant saga get{endpoint} -- {}", quoted(&need.saga_id)),
        ("SERVICE_AWAY" | "SERVICE_FAILING", ..) => format!("covenant participant list --services{endpoint}"),
        ("DEAD_LETTERS", ..) => format!("covenant event dead list{endpoint}"),
        (
            "NO_STANDBY" | "STANDBY_LACKS_DATABASE" | "ETCD_FULL" | "ETCD_FILLING" | "ETCD_NOT_COMPACTED",
            ..,
        ) => {
            format!("covenant cluster list{endpoint}")
        }
        ("LOG_NOT_VACUUMED" | "LOG_UNSAFE" | "LOG_LOGIN_FAILS" | "FENCES_WAIT", ..) => {
            format!("covenant explain {}", need.code)
        }
        ("DISK_FULL", ..) => "df".to_owned(),
        ("DATA_DIRECTORY_LOST", ..) => format!("covenant backup --to saved.backup{endpoint}"),
        ("CLIENT_FAILING", ..) => "covenant explain CLIENT_FAILING".to_owned(),
        ("CLOCK_BEHIND", ..) => "date".to_owned(),
        ("CERTIFICATE_EXPIRING", ..) => "covenant pki list".to_owned(),
        ("TLS_FILES", ..) => "ls -lL FILE".to_owned(),
        ("SUSPECT_CLEARED", ..) => format!("covenant status{endpoint}"),
        ("PARTICIPANT_EXHAUSTED", _, name) => format!(
            "covenant tx list --reason RESOURCE_EXHAUSTED {}{endpoint}",
            option("--participant", name)
        ),
        ("UNDECIDABLE", ..) => in_doubt::ASK_PARTICIPANT.to_owned(),
        ("COMMITS_LOST" | "LOG_REPLACED", ..) => format!("covenant reconcile{endpoint}"),
        ("DATABASE_UNAVAILABLE", _, name) => match need.outage() {
            Outage::ScanFailed => format!("covenant in-doubt {}{endpoint}", option("--participant", name)),
            Outage::OtherCopy => "covenant explain COMMITS_LOST".to_owned(),
            _ => "covenant database check URL".to_owned(),
        },
        (
            "IN_DOUBT_TOO_LONG"
            | "ABORT_UNCONFIRMED"
            | "BRANCH_UNDECIDED"
            | "BRANCH_STUCK"
            | "BRANCH_COMMITTED_MANUALLY"
            | "BRANCH_LOST"
            | "RESOURCE_NOT_SCANNED",
            _,
            name,
        ) => {
            format!("covenant in-doubt {}{endpoint}", option("--participant", name))
        }
        // The audit shows who drained the coordinator, and why.
        ("DRAINED", _, "") => format!("covenant audit list{endpoint}"),
        ("HEURISTIC_DAMAGE" | "HAZARD", "", _) => format!("covenant heuristic list{endpoint}"),
        (_, "", "") => format!("covenant in-doubt{endpoint}"),
        (_, "", name) => format!("covenant participant show{endpoint} -- {}", quoted(name)),
        (_, id, _) => format!("covenant tx show{endpoint} -- {}", quoted(id)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_need_names_the_command_that_shows_more_of_it() {
        let (none, named, at_b) = (("", ""), ("T", ""), ("", "b"));
        for (code, (transaction_id, participant), expected) in [
            ("SUSPECT", none, "in-doubt --endpoint E"),
            ("SUSPECT_CLEARED", none, "status --endpoint E"),
            ("QUARANTINED", none, "quarantine list --endpoint E"),
            ("HEURISTIC_DAMAGE", ("T", "b"), "tx show --endpoint E -- T"),
            ("HEURISTIC_DAMAGE", at_b, "heuristic list --endpoint E"),
            ("HAZARD", at_b, "heuristic list --endpoint E"),
            ("PARTICIPANT_AWAY", at_b, "participant show --endpoint E -- b"),
            (
                "PARTICIPANT_EXHAUSTED",
                at_b,
                "tx list --reason RESOURCE_EXHAUSTED --participant b --endpoint E",
            ),
            ("IN_DOUBT_TOO_LONG", at_b, "in-doubt --participant b --endpoint E"),
            (
                "BRANCH_UNDECIDED",
                ("T", "b"),
                "in-doubt --participant b --endpoint E",
            ),
            ("DATABASE_UNAVAILABLE", at_b, "database check URL"),
            ("UNDECIDABLE", at_b, "in-doubt --participant-endpoint URL"),
            ("STATE_ROLLED_BACK", at_b, "participant show --endpoint E -- b"),
            ("LINEAGE_CHANGED", at_b, "participant show --endpoint E -- b"),
            ("DRAINED", none, "audit list --endpoint E"),
            ("DRAINED", at_b, "participant show --endpoint E -- b"),
            ("RETRIES_PAUSED", named, "tx show --endpoint E -- T"),
        ] {
            let need = v1::Need {
                code: code.to_owned(),
                transaction_id: transaction_id.to_owned(),
                participant: participant.to_owned(),
                ..v1::Need::default()
            };
            let next = next_command(&need, " --endpoint E");
            assert_eq!(next, format!("covenant {expected}"), "{code}");
        }
    }
}
