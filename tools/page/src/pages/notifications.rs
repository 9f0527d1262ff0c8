//! Lists notifications, with those that wait for an operator on top.

use covenant_notify::{Notification, State};
use covenant_operator::view::event::NOTIFICATIONS;

use super::{PAGE_SIZE, search_form};
use crate::Result;
use crate::admin::buttons;
use crate::cells::row_with;
use crate::html::{Field, Page, Section};
use crate::visit::Visit;

const STATES: &[&str] = &["held", "failed", "pending", "no-recipient", "off", "sent"];

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let (mut page, query) = (Page::new("Notifications"), &visit.query);
    let Some(store) = visit.session.notifications().await? else {
        let how = "To see notifications, start the page with --notifications DATABASE (--page-notifications for `covenant serve`).";
        return Ok(page.verdict("plain", how));
    };
    let read = |word: &str| serde_json::from_value(word.to_uppercase().replace('-', "_").into());
    let (state, id) = (query.parse("state", read)?, query.given("id"));
    let after = query.parse("page", str::parse::<u64>)?.unwrap_or(0);
    let row = |one: &Notification| {
        let about = [("id", &*one.event_id), ("channel", &one.channel)];
        let button = |to, name| buttons(visit, if one.state.may_become(to) { name } else { "" }, &about);
        let resend = button(State::Pending, "notification-resend");
        let settle = button(State::SettledByHand, "notification-settle");
        row_with("notification", NOTIFICATIONS, one, resend.and(settle))
    };
    let states = Field::new("state", "State").one_of(STATES);
    page = page.with(search_form(visit, [Field::new("id", "Event id"), states]));
    if (state, id, after) == (None, None, 0) {
        let mut waiting = store.list(Some(State::Held), None, 0, PAGE_SIZE).await?;
        waiting.extend(store.list(Some(State::Failed), None, 0, PAGE_SIZE).await?);
        page = page.with(Section::new("The oldest that need an operator").table(waiting.iter().map(row), ""));
    }
    let all = store.list(state, id, after, PAGE_SIZE).await?;
    let next = all.get(PAGE_SIZE as usize - 1).map(|last| last.id.to_string());
    let list = Section::new("Oldest first").table(all.iter().map(row), "No notification matches.");
    Ok(page.with(list.links(visit.paging(&next.unwrap_or_default()))))
}
