//! Builds definitions, and plays a service by hand.

use covenant_client::v1::action_service_client::ActionServiceClient;
use covenant_client::v1::*;
use covenant_client::{to_timestamp, unix_now};
use covenant_tests::prelude::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A step that pays bob, and takes it back.
pub(crate) fn pay(amount: i64) -> SagaStep {
    let work = |transfer: &Transfer| {
        let branches = transfer.transaction().branches.into_iter();
        let branches = branches.map(|one| StepBranch {
            participant: one.participant,
            operation: one.operation,
            ..Default::default()
        });
        Some(StepWork {
            branches: branches.collect(),
            ..Default::default()
        })
    };
    let mut transfer = Transfer::new("", amount);
    let forward = work(&transfer);
    std::mem::swap(&mut transfer.from, &mut transfer.to);
    SagaStep {
        name: format!("pay-{amount}"),
        kind: StepKind::Undoable.into(),
        forward,
        undo: work(&transfer),
        backoff_ms: 20,
        ..Default::default()
    }
}

pub(crate) fn act() -> SagaStep {
    let action = Some(StepAction {
        service: "played".into(),
        ..Default::default()
    });
    let work = Some(StepWork {
        action,
        ..Default::default()
    });
    SagaStep {
        name: "act".into(),
        forward: work.clone(),
        undo: work,
        ..pay(1)
    }
}

pub(crate) fn of_kind(kind: StepKind, step: SagaStep) -> SagaStep {
    SagaStep {
        kind: kind.into(),
        undo: None,
        ..step
    }
}

pub(crate) fn saga(id: &str, steps: &[SagaStep]) -> StartSagaRequest {
    StartSagaRequest {
        saga_id: id.into(),
        created: Some(to_timestamp(unix_now())),
        definition: Some(SagaDefinition {
            name: "test".into(),
            steps: steps.into(),
        }),
        ..Default::default()
    }
}

pub(crate) async fn start(cluster: &Cluster, request: &StartSagaRequest) -> Result<Saga> {
    Ok(cluster.client().sagas().start(request, WAIT_LIMIT).await?)
}

/// Waits until the saga's state, and those of its runs, read so.
pub(crate) async fn reaches(cluster: &Cluster, id: &str, expected: &str) -> Result<Saga> {
    eventually(async || {
        let (saga, _) = cluster.client().sagas().get(id, WAIT_LIMIT).await?;
        let runs = saga
            .steps
            .iter()
            .flat_map(|step| step.forward.iter().chain(&step.undo));
        let runs: String = runs.map(|run| format!(" {:?}", run.state())).collect();
        ensure!(format!("{:?}:{runs}", saga.state()) == expected, "{saga:?}");
        Ok(saga)
    })
    .await
}

pub(crate) fn refuses<T>(result: Result<T, impl std::fmt::Debug>, parts: &[&str]) -> Result<()> {
    contains(&format!("{:?}", result.err().context("it was taken")?), parts)
}

pub(crate) async fn complete(cluster: &Cluster, key: &str, result: &[u8]) -> Result<()> {
    let answer = Some(ActionAnswer {
        outcome: ActionOutcome::Done.into(),
        result: result.to_vec().into(),
        ..Default::default()
    });
    let mut client = ActionServiceClient::connect(cluster.coordinator.url()).await?;
    client
        .complete_action(CompleteActionRequest {
            key: key.into(),
            answer,
        })
        .await?;
    Ok(())
}

pub(crate) struct Played(
    mpsc::Sender<ServeActionsRequest>,
    tonic::Streaming<ServeActionsResponse>,
);

impl Played {
    pub(crate) async fn join(cluster: &Cluster, barrier: &str) -> Result<Self> {
        let (sender, frames) = mpsc::channel(4);
        let hello = Some(ServiceHello {
            name: "played".into(),
            barrier: barrier.into(),
        });
        sender
            .send(ServeActionsRequest {
                hello,
                answers: vec![],
            })
            .await?;
        let mut client = ActionServiceClient::connect(cluster.coordinator.url()).await?;
        let mut frames = client
            .serve_actions(ReceiverStream::new(frames))
            .await?
            .into_inner();
        frames.message().await?;
        Ok(Self(sender, frames))
    }

    pub(crate) async fn next(&mut self) -> Result<Action> {
        Ok(tokio::time::timeout(WAIT_LIMIT, self.1.message())
            .await??
            .context("the session ended")?
            .actions
            .remove(0))
    }

    pub(crate) async fn answers(&mut self, key: &str, outcome: ActionOutcome) -> Result<Action> {
        let action = self.next().await?;
        ensure!(action.key == key, "{action:?}");
        let answer = Some(ActionAnswer {
            outcome: outcome.into(),
            ..Default::default()
        });
        let answers = vec![NumberedActionAnswer {
            number: action.number,
            answer,
        }];
        self.0.send(ServeActionsRequest { hello: None, answers }).await?;
        Ok(action)
    }
}
