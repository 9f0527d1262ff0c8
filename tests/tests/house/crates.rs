//! The crates of this repository.

/// Who may import whom, among our crates; development dependencies apart.
pub(crate) const CRATES: &[(&str, &[&str])] = &[
    ("covenant-rules", &[]),
    ("covenant-proto", &[]),
    ("covenant-journal", &[]),
    ("covenant-fault", &[]),
    ("covenant-monitor", &[]),
    ("covenant-trace", &["covenant-rules"]),
    ("covenant-codec", &["covenant-proto", "covenant-rules"]),
    (
        "covenant-coordinator",
        &[
            "covenant-codec",
            "covenant-fault",
            "covenant-journal",
            "covenant-monitor",
            "covenant-proto",
            "covenant-rules",
            "covenant-trace",
        ],
    ),
    (
        "covenant-participant",
        &[
            "covenant-codec",
            "covenant-fault",
            "covenant-monitor",
            "covenant-proto",
            "covenant-rules",
            "covenant-trace",
        ],
    ),
    (
        "covenant-ledger",
        &[
            "covenant-codec",
            "covenant-fault",
            "covenant-journal",
            "covenant-participant",
            "covenant-proto",
            "covenant-rules",
        ],
    ),
    (
        "covenant-postgres",
        &[
            "covenant-codec",
            "covenant-fault",
            "covenant-participant",
            "covenant-rules",
        ],
    ),
    (
        "covenant-postgres-ledger",
        &[
            "covenant-ledger",
            "covenant-participant",
            "covenant-postgres",
            "covenant-rules",
        ],
    ),
    ("covenant-postgres-server", &[]),
    (
        "covenant-sim",
        &[
            "covenant-codec",
            "covenant-fault",
            "covenant-ledger",
            "covenant-rules",
        ],
    ),
    ("covenant-bench", &["covenant-rules"]),
    ("covenant-client", &["covenant-proto"]),
    (
        "covenant-kit",
        &[
            "covenant-client",
            "covenant-codec",
            "covenant-ledger",
            "covenant-proto",
            "covenant-rules",
        ],
    ),
    ("covenant-model", &["covenant-rules"]),
    (
        "covenant",
        &[
            "covenant-client",
            "covenant-codec",
            "covenant-coordinator",
            "covenant-fault",
            "covenant-journal",
            "covenant-kit",
            "covenant-ledger",
            "covenant-monitor",
            "covenant-participant",
            "covenant-postgres",
            "covenant-postgres-ledger",
            "covenant-postgres-server",
            "covenant-proto",
            "covenant-rules",
            "covenant-trace",
        ],
    ),
];
