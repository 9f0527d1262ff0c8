//! Defines the order as a saga.

use covenant_client::v1::StepKind::{MustSucceed, Pivot, Undoable};
use covenant_client::v1::{
    SagaDefinition, SagaStep, StartSagaRequest, StepAction, StepBranch, StepKind, StepWork,
};
use covenant_client::{to_timestamp, unix_now};

use crate::business::{GIVE_CREDIT, PAY, REFUND, SETTLE, Transfer};

/// The request that starts an order for one meal.
#[must_use]
pub fn order(id: &str) -> StartSagaRequest {
    let credit = "GiveCredit: the kitchen's time cannot be taken back; the customer gets a credit";
    let steps = vec![
        undoable(
            "CreateOrder",
            action("orders", 1, "the order is recorded"),
            action("orders", -1, "CancelOrder: the order is closed"),
        ),
        undoable(
            "AuthorizePayment",
            action("payments", 1, "the provider agrees"),
            action("payments", -1, "ReleasePayment: the authorization is given back"),
        ),
        undoable(
            "TakePayment",
            transfer(PAY, "the price is in escrow"),
            transfer(REFUND, "RefundPayment: the customer gets a refund"),
        ),
        undoable(
            "ReserveInventory",
            action("inventory", -1, "a portion is set aside"),
            action("inventory", 1, "ReleaseInventory: the portion is back in stock"),
        ),
        undoable(
            "StartCooking",
            action("kitchen", 1, "the kitchen has begun"),
            transfer(GIVE_CREDIT, credit),
        ),
        step("ArrangeDelivery", Pivot, action("delivery", 1, "a courier comes")),
        step("SettlePayment", MustSucceed, transfer(SETTLE, "the shop is paid")),
        step(
            "NotifyCustomer",
            MustSucceed,
            action("messages", 1, "alice is told"),
        ),
    ];
    StartSagaRequest {
        saga_id: id.into(),
        created: Some(to_timestamp(unix_now())),
        definition: Some(SagaDefinition {
            name: "order".into(),
            steps,
        }),
        ..Default::default()
    }
}

fn step(name: &str, kind: StepKind, forward: StepWork) -> SagaStep {
    SagaStep {
        name: name.into(),
        kind: kind.into(),
        forward: Some(forward),
        owner: "the shop's manager".into(),
        ..Default::default()
    }
}

fn undoable(name: &str, forward: StepWork, undo: StepWork) -> SagaStep {
    SagaStep {
        undo: Some(undo),
        ..step(name, Undoable, forward)
    }
}

fn action(service: &str, change: i64, description: &str) -> StepWork {
    StepWork {
        action: Some(StepAction {
            service: service.into(),
            operation: change.to_string().into(),
            uses: Vec::new(),
        }),
        description: description.into(),
        ..Default::default()
    }
}

fn transfer(transfer: Transfer, description: &str) -> StepWork {
    let branches = transfer.branches().into_iter().map(|branch| StepBranch {
        participant: branch.participant,
        operation: branch.operation,
        ..Default::default()
    });
    StepWork {
        branches: branches.collect(),
        events: vec![transfer.event()],
        description: description.into(),
        ..Default::default()
    }
}
