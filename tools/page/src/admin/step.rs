//! Sends one request of an admin command, as a dry run or for real.

use covenant_client::v1::cluster_service_client::ClusterServiceClient;
use covenant_client::v1::{self, operate_feed_request, operate_request};
use covenant_client::{Link, Outcome, Transaction, bounded, unix_now};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::{READ_TIMEOUT, parse};
use covenant_notify::{Notification, State};
use covenant_operator::branches::{self, Action};
use covenant_operator::databases::manual;
use covenant_operator::orders::{self, COMMAND_TIMEOUT, Terms};

use crate::fields::Fields;
use crate::session::Session;
use crate::{Result, audit};

#[derive(Clone)]
pub(super) enum Call {
    Coordinator(operate_request::Order),
    Feed(operate_feed_request::Order),
    /// With the name of the step.
    Saga(v1::SagaOrder, String),
    CancelSaga,
    /// With the current owner's term.
    HandOver(u64),
    Branch(Link, v1::LocalBranch, Action),
    Database(v1::DatabaseBranch, Action),
    Transfer(Transaction),
    /// The notification as it was read, and its next state.
    Notification(Notification, State),
}

#[derive(Clone)]
pub(super) struct Step {
    /// The id or name that it is about.
    pub(super) subject: String,
    pub(super) call: Call,
    pub(super) etag: String,
    /// What else the operator should know, such as what the peers say.
    pub(super) note: String,
    /// The consequences that the latest answer reported. A refused step is not sent again.
    pub(super) answer: Result<Vec<String>>,
}

pub(super) fn changed() -> Failure {
    let why = "the state has changed since the dry run; check it and try again";
    Failure::new(Exit::WrongState, "OTHER_STATE", why)
}

/// The etag for a cancellation. The saga's own etag changes with every try, faster than a person fills in a form.
pub(super) fn progress(saga: &v1::Saga) -> String {
    let runs = saga.steps.iter().flat_map(|step| &step.forward);
    let done = runs.filter(|run| run.state() == v1::StepState::Done).count();
    format!("{}/{done}", saga.state)
}

impl Step {
    pub(super) fn new(subject: &str, call: Call, etag: String) -> Self {
        Self {
            subject: subject.to_owned(),
            call,
            etag,
            note: String::new(),
            answer: Ok(Vec::new()),
        }
    }

    /// Sends the step, and returns its consequences. Without `form` it is a dry run.
    pub(super) async fn send(&self, session: &Session, form: Option<&Fields>) -> Result<Vec<String>> {
        let (client, dry_run, shown) = (&session.client, form.is_none(), self.answer.clone()?);
        let field = |name| {
            form.map_or("(to be given)", |form| form.get(name).trim())
                .to_owned()
        };
        let terms = Terms {
            actor: session.name.clone(),
            reason: field("reason"),
            etag: self.etag.clone(),
            dry_run,
        };
        Ok(match self.call.clone() {
            Call::Coordinator(order) => orders::consequences(
                &client
                    .operators()
                    .operate(&terms.request(order), COMMAND_TIMEOUT)
                    .await?,
            ),
            Call::Branch(link, branch, action) => vec![branches::send(&link, &branch, action, terms).await?],
            Call::Database(branch, action) => vec![manual::send(client, &branch, action, terms).await?],
            Call::Feed(order) => self.feed(session, order, terms, &shown).await?,
            Call::Saga(order, step) => {
                let mut request = v1::ResolveSagaRequest {
                    saga_id: self.subject.clone(),
                    order: order.into(),
                    step,
                    actor: terms.actor,
                    reason: terms.reason,
                    etag: terms.etag,
                    validate_only: dry_run,
                    ..Default::default()
                };
                if order == v1::SagaOrder::Done {
                    request.evidence = field("evidence");
                    request.result = form.map_or("", |form| form.get("result")).to_owned().into();
                }
                let answer = client.sagas().resolve(&request, COMMAND_TIMEOUT).await?;
                vec![answer.consequence]
            }
            Call::CancelSaga if dry_run => {
                vec!["The saga compensates the steps that are done, unless its pivot step may already have run.".to_owned()]
            }
            Call::CancelSaga => {
                if progress(&client.sagas().get(&self.subject, READ_TIMEOUT).await?.0) != self.etag {
                    return Err(changed());
                }
                let reason = format!("{}: {}", terms.actor, terms.reason);
                let answer = client
                    .sagas()
                    .cancel(&self.subject, &reason, COMMAND_TIMEOUT)
                    .await?;
                vec![answer.turned_back]
            }
            Call::HandOver(term) => vec![self.hand_over(session, term, terms).await?],
            Call::Transfer(_) | Call::Notification(..) if dry_run => shown,
            Call::Notification(seen, to) => notification(session, &seen, to, terms).await.map(|()| shown)?,
            Call::Transfer(transaction) => {
                committed(client.execute(&transaction, COMMAND_TIMEOUT).await?).map(|()| shown)?
            }
        })
    }

    async fn hand_over(&self, session: &Session, term: u64, terms: Terms) -> Result<String> {
        let request = &v1::HandOverRequest {
            actor: terms.actor,
            reason: terms.reason,
            to: self.subject.clone(),
            term,
            validate_only: terms.dry_run,
        };
        let call = |to, until| async move {
            ClusterServiceClient::new(to)
                .hand_over(bounded(request.clone(), until))
                .await
        };
        let link = session.client.link();
        if terms.dry_run {
            let answer = link.ask(READ_TIMEOUT, call).await?.into_inner();
            let next = answer.successor.unwrap_or_default();
            return Ok(format!("{} at {} takes over.", next.name, next.address));
        }
        let now = orders::next_owner(link, term, link.order(COMMAND_TIMEOUT, call)).await??;
        let said = format!("{} owns the log now, in term {}.", now.answered_by, now.term);
        if now.answered_by == self.subject {
            return Ok(said);
        }
        let why = format!(
            "{} did not take over in time; see its log messages. {said}",
            self.subject
        );
        Err(Failure::new(Exit::Negative, "NO_STANDBY", why))
    }

    /// Whether anybody has reset or deleted the consumer since the dry run. The etag is the audit's length at that time.
    async fn was_moved(&self, session: &Session) -> Result<bool> {
        let mut from = self.etag.parse().map_err(|_| changed())?;
        loop {
            let entries = audit::entries(session, None, from, 100).await?;
            // 0.1.6 names no subject, so any of its commands may have moved the consumer.
            let mut subjects = entries.iter().map(|one| one.subject.as_ref());
            let is_moved = subjects.any(|one| one.is_none_or(|one| one.consumer == self.subject));
            if is_moved || entries.is_empty() {
                return Ok(is_moved);
            }
            from += entries.len() as u64;
        }
    }

    /// Sends a command about a consumer. Consumers have no etag, so a second dry run must still match `shown`. A reset
    /// checks the audit instead, because the position moves all the time.
    async fn feed(
        &self,
        session: &Session,
        order: operate_feed_request::Order,
        terms: Terms,
        shown: &[String],
    ) -> Result<Vec<String>> {
        let feed = session.client.feed();
        let is_reset = matches!(order, operate_feed_request::Order::Reset(_));
        let mut request = v1::OperateFeedRequest {
            actor: terms.actor,
            reason: terms.reason,
            validate_only: true,
            consumer: self.subject.clone(),
            order: Some(order),
        };
        let has_changed = match is_reset {
            _ if terms.dry_run => false,
            true => self.was_moved(session).await?,
            false => orders::changes(&feed.operate(&request, READ_TIMEOUT).await?) != shown,
        };
        if has_changed {
            return Err(changed());
        }
        request.validate_only = terms.dry_run;
        Ok(orders::changes(&feed.operate(&request, COMMAND_TIMEOUT).await?))
    }
}

async fn notification(session: &Session, seen: &Notification, to: State, terms: Terms) -> Result<()> {
    let store = session.notifications().await?.ok_or_else(changed)?;
    let verb = if to == State::Pending { "resend" } else { "settle" };
    let now = parse::time_text(unix_now());
    let record = format!("{verb} by {} at {now}: {}", terms.actor, terms.reason);
    match store.order(seen, to, &record).await {
        Ok(row) => row.map(drop).ok_or_else(changed),
        // The database may have committed before the connection broke.
        Err(error) => Err(Failure::new(Exit::Unknown, "UNANSWERED", error.to_string())),
    }
}

fn committed(outcome: Outcome) -> Result<()> {
    let said = format!("the transfer is {}", outcome.word());
    match outcome {
        Outcome::Committed(_) => Ok(()),
        Outcome::Aborted(view) => {
            let why = view.reason.clone().unwrap_or_default();
            Err(Failure::new(Exit::Negative, &why.code, said + ": " + &why.detail))
        }
        _ => Err(Failure::new(Exit::Unknown, "UNANSWERED", said)),
    }
}
