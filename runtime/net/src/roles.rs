//! Says which role may call which RPC. An RPC of Covenant without a row cannot be called at all.
//!
//! Names are checked by the handlers, with [`Peer::require_name`](crate::Peer::require_name), because they are in the messages.

use crate::Role::{self, Caller, Consumer, Monitor, Operator, Participant, Viewer};

const RUN: &[Role] = &[Caller, Operator];
const FOLLOW: &[Role] = &[Caller, Viewer, Operator];
const JOIN: &[Role] = &[Participant];
const CONSUME: &[Role] = &[Consumer, Operator];
const READ_EVENTS: &[Role] = &[Consumer, Viewer, Operator];
const VIEW: &[Role] = &[Viewer, Operator];
const ORDER: &[Role] = &[Operator];

/// Who may read metrics and the status.
pub const MONITOR: &[Role] = &[Monitor, Viewer, Operator];

/// The service that needs no identity, because probes have none.
pub const HEALTH: &str = "/grpc.health.v1.Health/";

/// A call that does not exist and that every role may make. A standby refuses it like any other, and so names the owner.
pub(crate) const HINT_PATH: &str = "/owner/Find";

/// The path of each RPC, and who may call it.
pub const TABLE: &[(&str, &[Role])] = &[
    ("/covenant.v1.TransactionService/Execute", RUN),
    ("/covenant.v1.TransactionService/ExecuteMany", RUN),
    ("/covenant.v1.TransactionService/AbortTransaction", RUN),
    ("/covenant.v1.TransactionService/GetTransaction", FOLLOW),
    ("/covenant.v1.TransactionService/ListTransactions", FOLLOW),
    ("/covenant.v1.TransactionService/WatchTransactions", FOLLOW),
    ("/covenant.v1.SagaService/StartSaga", RUN),
    ("/covenant.v1.SagaService/CancelSaga", RUN),
    ("/covenant.v1.SagaService/GetSaga", FOLLOW),
    ("/covenant.v1.SagaService/ListSagas", FOLLOW),
    ("/covenant.v1.SagaService/WatchSagas", FOLLOW),
    ("/covenant.v1.StepKeyService/ListStepKeys", FOLLOW),
    ("/covenant.v1.SagaService/ResolveSaga", ORDER),
    ("/covenant.v1.SagaService/RecoverSaga", ORDER),
    ("/covenant.v1.DefinitionService/StoreDefinition", ORDER),
    ("/covenant.v1.DefinitionService/ListDefinitions", VIEW),
    ("/covenant.v1.DefinitionService/StartStoredSaga", RUN),
    ("/covenant.v1.HistoryService/AnswerHistory", JOIN),
    ("/covenant.v1.HistoryService/ListHistory", VIEW),
    ("/covenant.v1.ParticipantService/Join", JOIN),
    ("/covenant.v1.ActionService/ServeActions", JOIN),
    ("/covenant.v1.ActionService/CompleteAction", JOIN),
    ("/covenant.v1.ActionService/ExecuteOnePhase", RUN),
    ("/covenant.v1.DatabaseService/GetDatabase", RUN),
    ("/covenant.v1.DatabaseService/ReleaseBranches", RUN),
    ("/covenant.v1.DatabaseService/AbandonTransaction", RUN),
    ("/covenant.v1.DatabaseService/ListDatabases", VIEW),
    ("/covenant.v1.DatabaseService/ListDatabaseBranches", VIEW),
    ("/covenant.v1.DatabaseService/ResolveDatabaseBranch", ORDER),
    ("/covenant.v1.FailureService/ReportFailure", RUN),
    ("/covenant.v1.ResourceService/ScanResource", RUN),
    ("/covenant.v1.SnapshotService/HoldCommits", ORDER),
    ("/covenant.v1.SnapshotService/ReleaseCommits", ORDER),
    ("/covenant.v1.StampService/ServeStamps", JOIN),
    ("/covenant.v1.AgentService/GetLog", JOIN),
    ("/covenant.v1.AgentService/JudgeBranch", JOIN),
    ("/covenant.v1.AgentService/GetCommittedOperation", JOIN),
    ("/covenant.v1.AgentService/Attend", JOIN),
    ("/covenant.v1.KeyService/GetKeys", VIEW),
    ("/covenant.v1.KeyService/FindKey", VIEW),
    ("/covenant.v1.LossService/ListLosses", VIEW),
    ("/covenant.v1.LossService/AskDatabases", VIEW),
    ("/covenant.v1.LossService/SettleLosses", ORDER),
    ("/covenant.v1.AdmissionService/GetHolder", JOIN),
    ("/covenant.v1.AdmissionService/ReportOtherLogs", JOIN),
    ("/covenant.v1.EvidenceService/CompareLogs", JOIN),
    ("/covenant.v1.EvidenceService/ReleaseProofs", JOIN),
    ("/covenant.v1.EvidenceService/ReportUntriggered", JOIN),
    ("/covenant.v1.InventoryService/ListCommits", JOIN),
    ("/covenant.v1.InventoryService/ReportInventory", JOIN),
    ("/covenant.v1.InventoryService/ListUnfinished", JOIN),
    ("/covenant.v1.InventoryService/TakeLookup", JOIN),
    ("/covenant.v1.InventoryService/AnswerLookup", JOIN),
    ("/covenant.v1.LockService/ReportWaits", JOIN),
    ("/covenant.v1.LockService/ListWaits", VIEW),
    ("/covenant.v1.LockService/GetDeadlock", RUN),
    ("/covenant.v1.EventService/Subscribe", READ_EVENTS),
    ("/covenant.v1.EventService/ListDeadLetters", READ_EVENTS),
    (
        "/covenant.v1.EventService/GetFeed",
        &[Caller, Consumer, Viewer, Monitor, Operator],
    ),
    ("/covenant.v1.EventService/Acknowledge", CONSUME),
    ("/covenant.v1.EventService/UpdateDeadLetters", CONSUME),
    ("/covenant.v1.EventService/ReportDelivery", CONSUME),
    ("/covenant.v1.EventService/OperateFeed", ORDER),
    ("/covenant.v1.OperatorService/GetStatus", MONITOR),
    ("/covenant.v1.OperatorService/GetFigures", MONITOR),
    ("/covenant.v1.OperatorService/DescribeTransaction", VIEW),
    ("/covenant.v1.OperatorService/FindTransactions", VIEW),
    ("/covenant.v1.OperatorService/ListParticipants", VIEW),
    ("/covenant.v1.OperatorService/ListHeuristics", VIEW),
    ("/covenant.v1.OperatorService/ListQuarantined", VIEW),
    ("/covenant.v1.OperatorService/ListUndecidable", FOLLOW),
    ("/covenant.v1.OperatorService/ListAudit", VIEW),
    ("/covenant.v1.OperatorService/Operate", ORDER),
    ("/covenant.v1.ClusterService/GetCluster", MONITOR),
    ("/covenant.v1.ClusterService/HandOver", ORDER),
    ("/covenant.v1.ClusterService/CopyReplica", &[Role::Coordinator]),
    ("/covenant.v1.StandbyService/ListLackedDatabases", MONITOR),
    ("/covenant.v1.StandbyService/ForceHandOver", ORDER),
    ("/covenant.v1.LogService/AcceptLog", ORDER),
    ("/covenant.v1.LogService/ExplainProofs", JOIN),
    ("/covenant.v1.BackupService/Backup", ORDER),
    ("/covenant.v1.SiteBackupService/ReportSiteBackup", ORDER),
    ("/covenant.v1.ParticipantAdminService/ListBranches", VIEW),
    ("/covenant.v1.ParticipantAdminService/ResolveBranch", ORDER),
    ("/covenant.v1.ParticipantAdminService/ForgetBranch", ORDER),
    ("/covenant.ledger.v1.LedgerService/OpenAccount", ORDER),
    ("/covenant.ledger.v1.LedgerService/CloseAccount", ORDER),
    ("/covenant.ledger.v1.LedgerService/GetAccount", FOLLOW),
    ("/covenant.ledger.v1.LedgerService/ListAccounts", FOLLOW),
    ("/covenant.ledger.v1.LedgerService/ListEntries", FOLLOW),
    ("/covenant.ledger.v1.LedgerService/ListHolds", VIEW),
    ("/covenant.ledger.v1.LedgerService/ListEffects", VIEW),
    ("/covenant.ledger.v1.LedgerService/ListAudit", VIEW),
    ("/covenant.ledger.v1.LedgerService/GetFigures", MONITOR),
    ("/covenant.ledger.v1.ReservationService/ListReservations", VIEW),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Role::ALL,
    ),
    (
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Role::ALL,
    ),
];

/// The roles that may call this path; `None` for an unknown Covenant RPC. Other services admit callers and operators.
#[must_use]
pub fn allowed(path: &str) -> Option<&'static [Role]> {
    match TABLE.iter().find(|(rpc, _)| *rpc == path) {
        Some((_, roles)) => Some(roles),
        None if path == HINT_PATH => Some(Role::ALL),
        None => (!path.starts_with("/covenant.")).then_some(RUN),
    }
}
