//! Builds every configuration struct.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use covenant_coordinator::config::{Config, Events, Log, Retention, Sagas, Sessions, Transactions};
use covenant_fault::{ConsumerPlan, CrashPlan};
use covenant_net::external::{Settings, Trust};
use covenant_rules::{Limits, Name, RetentionLimits};

fn coordinator(listen: SocketAddr) -> Config {
    Config {
        name: String::new(),
        data_dir: PathBuf::new(),
        listen,
        metrics_listen: String::new(),
        otlp_endpoint: String::new(),
        tls_dir: String::new(),
        tls_ca: String::new(),
        tls_cert: String::new(),
        tls_key: String::new(),
        access_file: String::new(),
        insecure: false,
        transactions: Transactions {
            default_deadline_ms: 0_u64,
            max_deadline_ms: 0_u64,
            max_in_progress: 0_usize,
            max_in_progress_per_participant: 0_usize,
            max_in_progress_bytes: 0_usize,
            max_attached_callers: 0_usize,
            retry_base_ms: 0_u64,
            retry_cap_ms: 0_u64,
        },
        retention: Retention {
            retention_ms: 0_u64,
            max_retained_outcomes: 0_u64,
            max_fences: 0_u64,
        },
        events: Events {
            retention_ms: 0_u64,
            max_bytes: 0_u64,
        },
        sagas: Sagas {
            max_open: 0_usize,
            max_open_bytes: 0_usize,
            retries_per_second: 0_u64,
            retention_ms: 0_u64,
            max_retained: 0_u64,
        },
        log: Log {
            open_timeout_ms: 0_u64,
            force_timeout_ms: 0_u64,
            checkpoint_records: 0_u64,
        },
        etcd: etcd(),
        sessions: Sessions {
            keep_alive_interval_ms: 0_u64,
            keep_alive_timeout_ms: 0_u64,
            max_participants: 0_usize,
            drain_ms: 0_u64,
        },
    }
}

/// It is `non_exhaustive`, so a user cannot write it as a literal.
fn etcd() -> covenant_cluster::Settings {
    let mut etcd = covenant_cluster::Settings::default();
    (etcd.url, etcd.advertise, etcd.tls_dir) = (String::new(), String::new(), String::new());
    (etcd.user, etcd.password_file) = (String::new(), String::new());
    (etcd.lease_ms, etcd.keep_bytes, etcd.copies) = (0_u64, 0_u64, 0_usize);
    (etcd.create, etcd.compact) = (false, false);
    etcd
}

fn limits() -> Limits {
    Limits {
        default_deadline_ms: 0_u64,
        max_deadline_ms: 0_u64,
        max_branches: 0_usize,
        max_in_progress: 0_usize,
        max_in_progress_per_participant: 0_usize,
        max_in_progress_bytes: 0_usize,
        max_attached_callers: 0_usize,
        max_participants: 0_usize,
        max_retained_outcomes: 0_u64,
        max_fences: 0_u64,
        retention_ms: 0_u64,
        max_created_ahead_ms: 0_u64,
        retention_check_ms: 0_u64,
        max_heuristics: 0_usize,
        max_timelines: 0_usize,
        retry_base_ms: 0_u64,
        retry_cap_ms: 0_u64,
        in_doubt_alarm_ms: 0_u64,
        answer_silence_ms: 0_u64,
        max_waiting_prepares: 0_usize,
        max_participant_branches: 0_usize,
    }
}

fn retention_limits() -> RetentionLimits {
    RetentionLimits {
        retention_ms: 0_u64,
        max_outcomes: 0_u64,
        max_fences: 0_u64,
    }
}

fn participant(name: Name, spans: covenant_participant::trace::Spans) -> covenant_participant::Config {
    covenant_participant::Config {
        name,
        coordinator: String::new(),
        limits: limits(),
        crash: CrashPlan::default(),
        spans: Some(spans),
    }
}

fn postgres() -> covenant_postgres::Options {
    covenant_postgres::Options {
        connections: 0_usize,
        floor_rows: 0_usize,
        crash: CrashPlan::default(),
    }
}

fn ledger(name: Name) -> covenant_ledger::Options {
    covenant_ledger::Options {
        name: Some(name),
        crash: CrashPlan::default(),
        clock: Arc::new(|| 0_u64),
        checkpoint_records: 0_u64,
        journal: covenant_journal::Options {
            role: String::new(),
            force_timeout: Duration::ZERO,
            open_timeout: Duration::ZERO,
            on_fatal: Arc::new(|_: covenant_journal::FatalCause| {}),
            probe: Some(Arc::new(|_: covenant_journal::Stage, _: u64, _: u64| {})),
        },
    }
}

fn relay(feed: covenant_client::Feed, counters: covenant_relay::Counters) -> covenant_relay::Options {
    covenant_relay::Options {
        consumer: String::new(),
        dead_letters: Some(feed),
        on_dead: covenant_relay::OnDead::HoldSubject,
        concurrency: 0_usize,
        retry_budget: Duration::ZERO,
        crash: ConsumerPlan::default(),
        counters: Arc::new(counters),
    }
}

fn notify(sender: covenant_notify::Sender) -> covenant_notify::Options {
    covenant_notify::Options {
        database: String::new(),
        recipients_file: PathBuf::new(),
        senders: vec![sender],
        concurrency: 0_usize,
        retention: Duration::ZERO,
        max_unfinished: 0_u64,
        crash: ConsumerPlan::default(),
    }
}

fn tls_to_other_servers() -> Settings {
    Settings {
        trust: Trust::File(PathBuf::new()),
        checks_host: true,
        certificate: Some(PathBuf::new()),
        key: Some(PathBuf::new()),
    }
}
