//! Plays the same scenarios with the service of each language.
//!
//! The scenarios of a language run in turn on the same servers and two replicas, because a JVM is slow to start. With
//! `--nocapture`, each prints its name and its time. No scenario depends on another. The variable `SCENARIO` chooses those
//! whose names contain one of its texts, with commas between them.

mod answers;
mod attestations;
mod calls;
mod commits;
mod cost;
mod deadlocks;
mod errors;
mod faults;
mod losses;
mod mysql;
mod nested;
mod readers;
mod settings;
mod single;
mod tenants;

use std::net::SocketAddr;
use std::time::Instant;

use covenant_tests::databases::Kind;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use futures_util::future::LocalBoxFuture;

use crate::service::{Language, Service};
use crate::shop::Shop;
use crate::{contract, rust_service};

/// Ends a scenario that hangs. Some start several JVMs, which takes a busy machine three minutes.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(360);

#[tokio::test]
async fn go() -> Result<()> {
    play(Language::Go).await
}

#[tokio::test]
async fn java() -> Result<()> {
    play(Language::Java).await
}

#[tokio::test]
async fn python() -> Result<()> {
    play(Language::Python).await
}

#[tokio::test]
async fn rust() -> Result<()> {
    if std::env::var_os(rust_service::MARK).is_some() {
        return rust_service::serve().await;
    }
    play(Language::Rust).await
}

type Scenario = fn(&mut Stage) -> LocalBoxFuture<'_, Result<()>>;

macro_rules! named {
    ($($scenario:path,)*) => { &[$((stringify!($scenario), |stage| Box::pin($scenario(stage))),)*] };
}

const SCENARIOS: &[(&str, Scenario)] = named![
    commits::both_databases_commit_and_so_does_one_alone,
    commits::a_dead_first_address_is_passed_over,
    commits::sql_an_operation_and_an_event_commit_or_abort_together,
    commits::an_error_leaves_nothing,
    commits::a_swallowed_sql_error_leaves_nothing,
    commits::nothing_commits_after_the_deadline,
    commits::a_key_takes_effect_once,
    commits::the_coordinator_learns_the_key_and_which_branches_are_the_roots,
    commits::two_replicas_race_for_a_key,
    cost::a_branch_sends_exactly_these_statements,
    cost::the_announcements_share_their_round_trips,
    attestations::an_attested_branch_needs_no_look_and_no_further_round_trip,
    attestations::an_attestation_needs_the_rights_of_both_roles,
    attestations::the_attestation_of_a_copy_is_a_plain_abort,
    attestations::only_a_fresh_attestation_turns_an_accident_into_a_loss,
    attestations::a_cancelled_wait_for_a_standby_gives_no_attestation,
    single::only_a_second_database_needs_the_coordinator,
    single::only_a_second_database_needs_the_agents_tables,
    single::a_caught_error_has_the_databases_own_meaning,
    single::a_timeout_that_was_given_applies,
    single::a_rollback_to_before_the_second_database_keeps_the_transaction,
    settings::no_setting_outlives_its_transaction,
    settings::a_stricter_timeout_of_the_session_stays,
    settings::a_wait_for_a_metadata_lock_ends,
    settings::the_first_statement_may_choose_the_isolation_level,
    settings::an_error_that_frameworks_catch_on_purpose_fails_nothing,
    settings::no_password_is_shown,
    settings::only_prepared_transactions_add_to_the_statistics,
    readers::a_roots_lock_lasts_until_the_others_have_committed,
    readers::a_called_services_lock_lasts_until_the_decision,
    readers::a_notification_is_delivered_only_with_a_commit,
    readers::a_write_to_a_foreign_table_is_no_read,
    readers::only_calls_that_write_count_against_the_limit,
    errors::each_failure_has_its_reason_and_effect,
    errors::a_conflict_and_a_held_key_use_up_the_runs,
    errors::the_timeouts_have_their_defaults_and_their_limit,
    errors::a_key_has_a_limit,
    errors::what_only_the_library_sees_is_shown_in_the_status,
    mysql::a_statement_that_commits_by_itself_is_refused_in_a_block,
    mysql::a_table_without_transactions_is_a_partial_effect,
    mysql::a_temporary_table_is_no_partial_effect,
    mysql::a_snapshot_conflict_is_repeated_although_it_was_caught,
    mysql::error_4031_ends_a_connection_only_in_mysql,
    tenants::a_tenant_with_its_own_database_commits,
    calls::a_called_service_commits_with_its_caller,
    calls::a_called_service_fails_alone,
    calls::a_failed_caller_undoes_the_called_service,
    calls::a_response_that_breaks_off_is_left_out,
    calls::a_response_that_is_closed_early_loses_no_work,
    calls::a_failed_root_frees_the_branches_of_a_lost_response,
    nested::a_childs_abort_undoes_all_its_work_and_the_parent_goes_on,
    nested::a_childs_commit_is_unseen_and_the_root_decides,
    nested::a_dropped_childs_locks_at_another_service_go_with_its_receipt,
    nested::a_call_of_the_parent_outlives_a_child_that_was_open_at_its_end,
    nested::children_nest_to_their_bound_and_no_deeper,
    deadlocks::the_younger_of_two_is_the_victim_and_runs_again,
    deadlocks::a_victim_that_waits_in_a_called_service_runs_again,
    deadlocks::a_childs_abort_does_not_undo_a_deadlock,
    deadlocks::a_victim_that_gets_no_answer_runs_again,
    deadlocks::a_transaction_that_waits_for_itself_is_told_and_not_repeated,
    nested::the_tree_of_what_committed_is_stored,
    faults::a_lost_answer_is_asked_for_again,
    answers::a_commit_alone_is_never_denied,
    answers::the_only_writers_database_tells_its_outcome,
    answers::the_coordinator_tells_the_outcome_of_prepared_branches,
    answers::a_deleted_key_waits_for_its_agent,
    losses::only_a_manual_commit_makes_an_abort_partial,
    losses::work_in_another_copy_of_a_database_is_a_plain_abort,
    losses::the_retry_of_a_half_done_key_is_told_so,
    faults::the_coordinator_dies_before_its_decision,
    calls::a_receipt_that_never_arrives_commits_nothing_of_its_call,
    faults::the_coordinator_dies_after_its_decision,
    faults::a_replica_dies_at_five_moments_and_never_returns,
    losses::a_free_key_is_no_proof_of_an_abort,
];

/// Rust's driver shows no warning of PostgreSQL, and its library has one connection for each database.
const NOT_FOR_RUST: &[(&str, Scenario)] = named![
    single::a_cancelled_wait_for_a_standby_is_no_success,
    tenants::only_a_program_that_changes_a_setting_pays,
    tenants::one_tenant_commits_with_its_deferred_triggers,
    tenants::other_settings_are_refused_with_both_values,
];
const ONLY_FOR_RUST: &[(&str, Scenario)] =
    named![single::without_warnings_a_cancelled_wait_for_a_standby_passes_for_a_success,];

/// The servers, and two replicas of one language's service.
struct Stage {
    language: Language,
    shop: Shop,
    first: Service,
    /// Its first address of the coordinator is dead. The last scenario that uses it kills it.
    second: Service,
}

async fn play(language: Language) -> Result<()> {
    let wanted = std::env::var("SCENARIO").unwrap_or_default();
    let is_wanted = |name: &str| wanted.split(',').any(|part| name.contains(part.trim()));
    let (own, mut never_reported) = match language {
        Language::Rust => (ONLY_FOR_RUST, vec!["NOT_REPLICATED"]),
        _ => (NOT_FOR_RUST, Vec::new()),
    };
    let chosen = Vec::from_iter(own.iter().chain(SCENARIOS).filter(|(name, _)| is_wanted(name)));
    ensure!(!chosen.is_empty(), "no scenario's name contains {wanted:?}");
    let ((dead, _reserved), mut kept, mut failures) = (free_port()?, None, Vec::new());
    for (name, scenario) in &chosen {
        let mut stage = match kept.take() {
            Some(stage) => stage,
            None => Stage::start(language, dead).await?,
        };
        let began = Instant::now();
        let played = tokio::time::timeout(SCENARIO_TIMEOUT, scenario(&mut stage)).await;
        match played.unwrap_or_else(|_| bail!("it did not end")) {
            Ok(()) => kept = Some(stage),
            // The next scenario gets new servers, so that it does not fail for the same cause.
            Err(error) => failures.push(format!("{name} failed: {error:#}\n{}", stage.tails())),
        }
        let result = if kept.is_some() { "ok" } else { "FAILED" };
        eprintln!("{language:?} {name}: {result} in {:.1?}", began.elapsed());
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    // MySQL itself refuses every temporary table in a branch.
    if kept.is_some_and(|stage| stage.shop.databases.stock.kind == Kind::Mysql) {
        never_reported.push("TEMPORARY_TABLE");
    }
    match chosen.len() == own.len() + SCENARIOS.len() {
        true => contract::every_row_was_used_except(&never_reported),
        false => Ok(()),
    }
}

impl Stage {
    async fn start(language: Language, dead: SocketAddr) -> Result<Self> {
        let shop = Shop::start().await?;
        let (first, second) = tokio::try_join!(
            Service::start(language, &shop.databases, None),
            Service::start(language, &shop.databases, Some(dead))
        )?;
        Ok(Self {
            language,
            shop,
            first,
            second,
        })
    }

    fn tails(&self) -> String {
        [&self.first, &self.second]
            .map(|service| service.process.tail())
            .join("\n")
    }
}
