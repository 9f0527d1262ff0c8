//! Signs users in, and keeps their sessions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use covenant_client::v1::GetStatusResponse;
use covenant_client::{Client, Credentials, Link};
use covenant_kit::exit::{Exit, Failure};
use covenant_net::{Role, token_hash};
use covenant_notify::Store;

use crate::fields::{Fields, invalid};
use crate::{Result, Site};

const MAX_SESSIONS: usize = 256;
const MAX_SESSIONS_OF_ONE: usize = 16;
const MAX_NAME_BYTES: usize = 128;
const MAX_IDLE: Duration = Duration::from_secs(3_600);
const MAX_AGE: Duration = Duration::from_secs(12 * 3_600);

/// Short, so that signing in without a coordinator ends before the gate cuts an unknown peer.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The timeout of a second try, for a coordinator that accepted the call and may only be busy.
const SLOW_STATUS_TIMEOUT: Duration = Duration::from_secs(7);

pub(crate) fn secret() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the kernel has random bytes");
    format!("{:032x}", u128::from_le_bytes(bytes))
}

/// U+FFFD replaces invalid UTF-8 in a form. The ranges are line separators and text direction controls.
fn is_unreadable(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{fffd}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A user who is signed in. Every link carries that user's token.
pub(crate) struct Session {
    pub(crate) name: String,
    pub(crate) is_operator: bool,
    pub(crate) csrf: String,
    pub(crate) client: Client,
    pub(crate) participants: BTreeMap<String, Link>,
    notifications: Option<Arc<Store>>,
    has_token: bool,
    /// Each of its streams of events holds a clone.
    pub(crate) streams: Rc<()>,
    began: Instant,
    pub(crate) used: Cell<Instant>,
}

impl Session {
    pub(crate) async fn open(site: &Site, form: &Fields) -> Result<Self> {
        let token = form.get("token").trim();
        let credentials = match site.takes_tokens() {
            true => site
                .credentials
                .with_token(token)
                .map_err(|why| invalid(why.to_string()))?,
            false => Credentials::default(),
        };
        let link = |url| Link::with_credentials(url, &credentials);
        let participants = site
            .participants
            .iter()
            .map(|one| Ok((one.name.clone(), link(&one.url)?.expecting(Role::Participant))));
        let mut session = Self {
            name: form.get("name").trim().to_owned(),
            is_operator: true,
            csrf: secret(),
            client: Client::with_link(link(&site.server)?),
            participants: participants.collect::<Result<_>>()?,
            notifications: site.notifications.clone(),
            has_token: site.takes_tokens(),
            streams: Rc::default(),
            began: Instant::now(),
            used: Cell::new(Instant::now()),
        };
        if site.takes_tokens() {
            let identities = session.identities(token, site).await?;
            let named = |role| identities.iter().find_map(|one| one.strip_prefix(role));
            let why = "This token has neither the operator role nor the viewer role.";
            let name = named("operator ").or(named("viewer "));
            session.name = name
                .ok_or(Failure::new(Exit::NotAllowed, "WRONG_ROLE", why))?
                .to_owned();
            session.is_operator = named("operator ").is_some();
        } else if !(1..=MAX_NAME_BYTES).contains(&session.name.len()) {
            return Err(invalid(format!(
                "Give your name, in at most {MAX_NAME_BYTES} bytes."
            )));
        } else if form.get("name").contains(is_unreadable) {
            return Err(invalid("Give your name in UTF-8, without control characters."));
        }
        Ok(session)
    }

    async fn identities(&self, token: &str, site: &Site) -> Result<Vec<String>> {
        match self.status_within(STATUS_TIMEOUT).await {
            Ok(status) => Ok(status.security.unwrap_or_default().identities),
            // Check the token locally: manual decisions must work without a coordinator. Participants check it again.
            Err(failure) if matches!(failure.exit, Exit::NeverSent | Exit::Unknown) => {
                let peer = site.credentials.holder_of(token);
                let peer =
                    peer.map_err(|denied| Failure::new(Exit::NotAllowed, denied.code, denied.message))?;
                Ok(peer.identities().iter().map(ToString::to_string).collect())
            }
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn status(&self) -> Result<GetStatusResponse> {
        match self.status_within(STATUS_TIMEOUT).await {
            Err(failure) if failure.exit == Exit::Unknown => self.status_within(SLOW_STATUS_TIMEOUT).await,
            answer => answer,
        }
    }

    async fn status_within(&self, timeout: Duration) -> Result<GetStatusResponse> {
        let operators = self.client.operators();
        Ok(operators.status(Duration::from_secs(60), timeout).await?)
    }

    /// The database cannot check tokens, so each call asks the coordinator whether this token still has its role.
    pub(crate) async fn notifications(&self) -> Result<Option<&Store>> {
        if self.has_token && self.notifications.is_some() {
            let role = if self.is_operator { "operator" } else { "viewer" };
            let now = self.status().await?.security.unwrap_or_default().identities;
            if !now.contains(&format!("{role} {}", self.name)) {
                let why = "The token's role has changed. Sign in again.";
                return Err(Failure::new(Exit::NotAllowed, "TOKEN_REFUSED", why));
            }
        }
        Ok(self.notifications.as_deref())
    }

    pub(crate) fn participant(&self, name: &str) -> Result<&Link> {
        let why = format!(
            "The page does not know the address of '{name}'. Start it with --participant NAME=URL (--page-participant for `covenant serve`)."
        );
        self.participants
            .get(name)
            .ok_or(Failure::new(Exit::NotFound, "PARTICIPANT_UNKNOWN", why))
    }
}

/// The sessions, keyed by the hash of their cookie, so that lookup timing reveals nothing about a cookie.
#[derive(Default)]
pub(crate) struct Sessions(RefCell<HashMap<String, Rc<Session>>>);

impl Sessions {
    pub(crate) fn find(&self, cookie: &str) -> Option<Rc<Session>> {
        let mut all = self.0.borrow_mut();
        all.retain(|_, one| one.began.elapsed() < MAX_AGE && one.used.get().elapsed() < MAX_IDLE);
        all.get(&token_hash(cookie)).cloned()
    }

    /// Adds a session and returns its cookie. At a limit, the least recently used session is dropped.
    pub(crate) fn add(&self, session: Session) -> String {
        let (mut all, cookie) = (self.0.borrow_mut(), secret());
        let has_many = all.values().filter(|one| one.name == session.name).count() >= MAX_SESSIONS_OF_ONE;
        if has_many || all.len() >= MAX_SESSIONS {
            let rivals = all
                .iter()
                .filter(|(_, one)| !has_many || one.name == session.name);
            let oldest = rivals
                .min_by_key(|(_, one)| one.used.get())
                .map(|(key, _)| key.clone());
            all.remove(&oldest.unwrap_or_default());
        }
        all.insert(token_hash(&cookie), Rc::new(session));
        cookie
    }

    pub(crate) fn end(&self, cookie: &str) {
        self.0.borrow_mut().remove(&token_hash(cookie));
    }
}
