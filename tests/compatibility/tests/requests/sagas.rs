//! The requests about sagas and actions.

use bytes::Bytes;
use covenant_proto::v1::*;
use prost_types::Timestamp;

use super::common::{event, trace_context};

fn requests() {
    let _ = StartSagaRequest {
        saga_id: String::new(),
        created: Some(Timestamp::default()),
        definition: Some(saga_definition()),
        wait: false,
        trace: Some(trace_context()),
    };
    let _ = GetSagaRequest {
        saga_id: String::new(),
    };
    let _ = ListSagasRequest {
        states: vec![0_i32],
        id_prefix: String::new(),
        page_size: 0_u32,
        page_token: String::new(),
    };
    let _ = WatchSagasRequest {
        saga_id: String::new(),
    };
    let _ = CancelSagaRequest {
        saga_id: String::new(),
        reason: String::new(),
    };
    let _ = ResolveSagaRequest {
        saga_id: String::new(),
        order: 0_i32,
        step: String::new(),
        actor: String::new(),
        reason: String::new(),
        evidence: String::new(),
        result: Bytes::new(),
        etag: String::new(),
        validate_only: false,
    };
    let _ = ServeActionsRequest {
        hello: Some(service_hello()),
        answers: vec![numbered_action_answer()],
    };
    let _ = CompleteActionRequest {
        key: String::new(),
        answer: Some(action_answer()),
    };
    let _ = ExecuteOnePhaseRequest {
        transaction_id: String::new(),
        participant: String::new(),
        operation: Bytes::new(),
        cancel: false,
    };
}

fn step_branch() -> StepBranch {
    StepBranch {
        participant: String::new(),
        operation: Bytes::new(),
        append_result: String::new(),
    }
}

fn step_action() -> StepAction {
    StepAction {
        service: String::new(),
        operation: Bytes::new(),
        uses: vec![String::new()],
    }
}

fn step_work() -> StepWork {
    StepWork {
        branches: vec![step_branch()],
        events: vec![event()],
        action: Some(step_action()),
        description: String::new(),
    }
}

fn saga_step() -> SagaStep {
    SagaStep {
        name: String::new(),
        kind: 0_i32,
        forward: Some(step_work()),
        undo: Some(step_work()),
        together: false,
        owner: String::new(),
        attempts: 0_u32,
        backoff_ms: 0_u64,
        deadline_ms: 0_u64,
        timeout_ms: 0_u64,
    }
}

fn saga_definition() -> SagaDefinition {
    SagaDefinition {
        name: String::new(),
        steps: vec![saga_step()],
    }
}

fn service_hello() -> ServiceHello {
    ServiceHello {
        name: String::new(),
        barrier: String::new(),
    }
}

fn action_answer() -> ActionAnswer {
    ActionAnswer {
        outcome: 0_i32,
        result: Bytes::new(),
        reason: String::new(),
    }
}

fn numbered_action_answer() -> NumberedActionAnswer {
    NumberedActionAnswer {
        number: 0_u64,
        answer: Some(action_answer()),
    }
}
