//! Who may import whom among the modules of a crate, and where wire types may be named.

/// Who may import whom, among the modules of the coordinator.
pub(crate) const COORDINATOR: &[(&str, &[&str])] = &[
    ("answers", &["refusal", "unconfirmed"]),
    ("archive", &["damage", "error", "unconfirmed"]),
    ("clock", &[]),
    ("config", &[]),
    ("crash", &["error"]),
    ("damage", &["error"]),
    (
        "driver",
        &[
            "answers",
            "archive",
            "clock",
            "config",
            "crash",
            "error",
            "feed",
            "outbox",
            "recovery",
            "refusal",
            "tally",
            "unconfirmed",
        ],
    ),
    ("error", &["config"]),
    ("etag", &[]),
    ("feed", &["clock", "config", "refusal"]),
    (
        "grpc",
        &[
            "answers",
            "archive",
            "clock",
            "config",
            "driver",
            "error",
            "etag",
            "feed",
            "needs",
            "outbox",
            "refusal",
            "unconfirmed",
        ],
    ),
    ("lib", &[]),
    (
        "monitor",
        &["clock", "driver", "feed", "needs", "refusal", "tally"],
    ),
    ("needs", &["clock", "driver", "refusal"]),
    ("outbox", &[]),
    ("restore", &["error", "recovery"]),
    (
        "recovery",
        &["archive", "clock", "config", "crash", "damage", "error", "feed"],
    ),
    ("refusal", &["clock"]),
    (
        "server",
        &[
            "config", "crash", "driver", "error", "grpc", "monitor", "recovery",
        ],
    ),
    ("tally", &[]),
    ("unconfirmed", &[]),
];

/// Who may import whom, among the modules of the SDK.
pub(crate) const PARTICIPANT: &[(&str, &[&str])] = &[
    ("admin", &["error", "handle"]),
    ("config", &["error"]),
    (
        "driver",
        &[
            "config", "error", "handle", "link", "logged", "resource", "session", "tally",
        ],
    ),
    ("error", &[]),
    ("handle", &["config", "error", "tally"]),
    (
        "lib",
        &[
            "admin",
            "config",
            "error",
            "handle",
            "logged",
            "monitor",
            "participant",
            "resource",
            "suite",
            "tally",
        ],
    ),
    ("link", &["config", "error", "session"]),
    ("logged", &[]),
    ("monitor", &["handle", "tally"]),
    (
        "participant",
        &["config", "driver", "error", "handle", "link", "resource"],
    ),
    ("resource", &["error", "logged"]),
    ("session", &["config", "error"]),
    ("suite", &["error", "logged", "resource"]),
    ("tally", &[]),
];

/// Which files may name the wire types, by crate: they stop at the doors. Events and consumers have no other type.
pub(crate) const DOORS: &[(&str, &[&str])] = &[
    (
        "coordinator/src",
        &["grpc/", "outbox.rs", "answers.rs", "feed/", "driver/events.rs"],
    ),
    (
        "participant/src",
        &["admin.rs", "link.rs", "session.rs", "resource.rs"],
    ),
    ("proto/rules/src", &[]),
    ("proto/journal/src", &[]),
];

/// Where the types at the root of a crate live, for imports of `crate::Type`.
pub(crate) const ROOT_TYPES: &[(&str, &str)] = &[
    ("Config", "config"),
    ("Error", "error"),
    ("Handle", "handle"),
    ("InDoubt", "resource"),
    ("JoinState", "handle"),
    ("Logged", "logged"),
    ("Position", "logged"),
    ("Ready", "server"),
    ("Refusal", "error"),
    ("Resource", "resource"),
];
