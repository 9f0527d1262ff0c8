//! Puts the content of a page into a whole HTML document, with the menu and the signed-in user.

use askama::Template;

use crate::html::Page;
use crate::visit::Visit;

const MENU: [&[(&str, &str)]; 4] = [
    &[
        ("/", "Overview"),
        ("/in-doubt", "In doubt"),
        ("/waits", "Lock waits"),
        ("/transactions", "Transactions"),
        ("/sagas", "Sagas"),
        ("/events", "Events"),
    ],
    &[
        ("/participants", "Participants"),
        ("/consumers", "Consumers"),
        ("/notifications", "Notifications"),
        ("/certificates", "Certificates"),
    ],
    &[
        ("/heuristics", "Heuristics"),
        ("/losses", "Losses"),
        ("/quarantine", "Quarantine"),
        ("/books", "Books"),
        ("/audit", "Audit"),
    ],
    &[
        ("/runbook", "Runbook"),
        ("/codes", "Codes"),
        ("/states", "States"),
    ],
];

#[derive(Template)]
#[template(path = "document.html", whitespace = "minimize")]
pub(crate) struct Document<'a> {
    pub(crate) page: &'a Page,
    pub(crate) visit: Option<&'a Visit>,
}

impl Document<'_> {
    /// Whether this menu entry is the current one. An item's page, such as `/saga`, counts as its list, `/sagas`.
    fn is_at(&self, path: &str) -> bool {
        self.visit
            .is_some_and(|visit| visit.path.trim_end_matches('s') == path.trim_end_matches('s'))
    }
}
