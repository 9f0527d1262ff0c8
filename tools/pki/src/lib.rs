//! A small private certificate authority: the library behind `covenant pki`.
//!
//! | path | what |
//! |---|---|
//! | `authority/` | the authority's keys and the record of all that it issued; never copied to a server |
//! | `ca.crt` | the authorities to trust: two during a rotation |
//! | `access` | hashes of tokens and revoked serial numbers; lines added by hand are kept |
//! | `ROLE-NAME/` | one identity's credentials, with copies of `ca.crt` and `access` |
//!
//! Every operation first commits to the record and then writes the other files from it, so the next operation completes one
//! that was killed.

mod signing;
mod store;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use covenant_net::{Identity, Role};
use serde::{Deserialize, Serialize};

use crate::signing::Signer;
use crate::store::Record;

const DAY: u64 = 24 * 60 * 60;

/// How long certificates and tokens are valid by default.
pub(crate) const LIFETIME: Duration = Duration::from_secs(90 * DAY);

/// The most databases of one identity. Its certificate must fit into what a server reads from an unknown client.
const MAX_DATABASES: usize = 64;

/// Why an operation failed. Each message says how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument is wrong.
    #[error("{0}")]
    Invalid(String),
    /// There is no such authority or identity.
    #[error("{0}")]
    NotFound(String),
    /// The authority's state does not allow the operation; the message says what to do first.
    #[error("{0}")]
    WrongState(String),
    /// A file cannot be read or written.
    #[error("{0}: {1}; correct that and run the command again")]
    File(PathBuf, io::Error),
    /// The operation is recorded, but these identities' directories are out of date.
    #[error("the command took effect, and `access` is ready to copy, but some directories are out of date:{}", lines(.0))]
    Incomplete(Vec<Error>),
    /// A key or a signature could not be made.
    #[error("signing failed: {0}; restore the directory `authority` from a backup")]
    Signing(#[from] rcgen::Error),
}

/// What to issue.
#[derive(Clone, Debug)]
pub struct Request {
    /// The role, which also names the directory.
    pub role: Role,
    /// 1 to 128 printable ASCII characters, without space and slash.
    pub name: String,
    /// The DNS names and IP addresses that the holder serves. Coordinators, participants and consumers also get
    /// loopback. If empty, the hosts of the identity's last certificate are kept.
    pub hosts: Vec<String>,
    /// More roles under the same name.
    pub also: Vec<Role>,
    /// How long it is valid: at least a second, and never beyond the authority's own expiry.
    pub lifetime: Duration,
    /// A bearer token instead of a certificate. It has no hosts.
    pub token: bool,
}

impl Request {
    /// A certificate with the default `LIFETIME`.
    pub fn new(role: Role, name: impl Into<String>) -> Self {
        Self {
            role,
            name: name.into(),
            hosts: Vec::new(),
            also: Vec::new(),
            lifetime: LIFETIME,
            token: false,
        }
    }
}

/// What is known about a certificate or token. It holds no secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Issued {
    /// The identity's credentials directory.
    #[serde(skip)]
    pub dir: PathBuf,
    /// The role that names the directory.
    pub role: String,
    /// The identity's name.
    pub name: String,
    /// Its other roles.
    pub also: Vec<String>,
    /// The hosts that it may serve.
    pub hosts: Vec<String>,
    /// Whether it is a token.
    pub token: bool,
    /// The serial number, or the token's hash, in hexadecimal.
    pub serial: String,
    /// The serial number of the authority that issued it.
    pub authority: String,
    /// The lifetime that was asked for, which a renewal uses again.
    pub lifetime_seconds: u64,
    /// When it expires, in Unix seconds.
    pub not_after: i64,
    /// A newer one was issued. This one stays valid until it expires.
    pub replaced: bool,
    /// It was revoked.
    pub revoked: bool,
    /// The databases that it may use in transactions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<String>,
}

impl Issued {
    /// Whether it has expired.
    pub fn is_expired(&self) -> bool {
        self.not_after < now()
    }

    fn is_current(&self) -> bool {
        !self.replaced && !self.revoked
    }

    fn roles(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.role).chain(&self.also)
    }

    /// The role and the name of each identity that it carries.
    fn identities(&self) -> impl Iterator<Item = (String, &String)> {
        let own = self.roles().map(|role| (role.clone(), &self.name));
        own.chain(
            self.databases
                .iter()
                .map(|name| (Role::Database.to_string(), name)),
        )
    }

    fn is_for(&self, role: Role, name: &str) -> bool {
        self.name == name && self.roles().any(|one| *one == role.to_string())
    }
}

/// An authority's directory. Several processes may use it at once.
#[derive(Clone, Debug)]
pub struct Authority {
    dir: PathBuf,
}

impl Authority {
    /// Creates an authority that is valid for ten years, or opens the one that is there.
    pub fn init(dir: impl AsRef<Path>) -> Result<Self, Error> {
        store::create(dir.as_ref())?;
        let authority = Self::open(dir)?;
        authority.change(|_| Ok(()))?;
        Ok(authority)
    }

    /// Opens an existing authority.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, Error> {
        let dir = dir.as_ref().to_owned();
        if !store::exists(&dir)? {
            return Err(Error::NotFound(format!(
                "{} holds no authority: create one with `covenant pki init`, or name its directory with --dir",
                dir.display()
            )));
        }
        Ok(Self { dir })
    }

    /// Issues a certificate or token. Earlier ones of that identity stay valid, or stay revoked.
    pub fn issue(&self, request: &Request) -> Result<Issued, Error> {
        self.issue_with_databases(request, &[])
    }

    /// Like [`Authority::issue`], for a caller that may use these databases in its transactions.
    pub fn issue_with_databases(&self, request: &Request, databases: &[String]) -> Result<Issued, Error> {
        let Request {
            role,
            name,
            also,
            token,
            ..
        } = request;
        Identity::new(*role, name).map_err(invalid)?;
        if *token && !request.hosts.is_empty() {
            return Err(invalid(
                "a token cannot identify a server: leave out --host or --token",
            ));
        }
        if *token && also.iter().chain([role]).any(|role| *role == Role::Coordinator) {
            return Err(invalid("a coordinator needs a certificate: leave out --token"));
        }
        if request.lifetime.as_secs() == 0 {
            return Err(invalid(format!(
                "the lifetime {:?} is too short: give at least 1s",
                request.lifetime
            )));
        }
        let mut hosts = request.hosts.clone();
        hosts.iter().try_for_each(|host| signing::check_host(host))?;
        let serves = |role: &Role| matches!(role, Role::Coordinator | Role::Participant | Role::Consumer);
        if !token && also.iter().chain([role]).any(serves) {
            let loopback = ["localhost", "127.0.0.1", "::1"].map(String::from).into_iter();
            hosts.extend(loopback.filter(|host| !request.hosts.contains(host)));
        }
        let mut wanted = Issued {
            dir: store::directory(&self.dir, role, name),
            role: role.to_string(),
            name: name.clone(),
            also: also.iter().map(Role::to_string).collect(),
            hosts,
            token: *token,
            databases: check_databases(request, databases)?,
            lifetime_seconds: request.lifetime.as_secs(),
            ..Issued::default()
        };
        self.change(|record| {
            let mut earlier = record.issued.iter().filter(|one| one.dir == wanted.dir);
            let clashes = |one: &Issued| one.token != *token && one.is_current() && !one.is_expired();
            if earlier.clone().any(clashes) {
                let kind = if *token { "certificate" } else { "token" };
                let way = "a token would hide a certificate: use another name, or revoke it first";
                let why = format!("{role} {name} has a valid {kind}, and {way}");
                return Err(Error::WrongState(why));
            }
            if let Some(last) = earlier.rfind(|one| one.token == *token && request.hosts.is_empty()) {
                wanted.hosts.retain(|host| !last.hosts.contains(host));
                wanted.hosts.splice(..0, last.hosts.clone());
            }
            record.issue(wanted)
        })
    }

    /// Issues new keys and tokens to one identity, or to all that are not revoked. The old ones stay valid until they expire.
    ///
    /// An expired token is renewed only if `only` names it, because it may have been meant to be short-lived.
    pub fn renew(&self, only: Option<(Role, &str)>) -> Result<Vec<Issued>, Error> {
        self.change(|record| {
            let mut due = match only {
                Some((role, name)) => record.of(role, name)?.map(|one| one.clone()).collect(),
                None => record.issued.clone(),
            };
            due.retain(|one| one.is_current() && (only.is_some() || !(one.token && one.is_expired())));
            if let Some((role, name)) = only.filter(|_| due.is_empty()) {
                return Err(Error::WrongState(format!(
                    "{role} {name} was revoked or no longer has that role: to admit it again, use `covenant pki issue`"
                )));
            }
            due.into_iter().map(|one| record.issue(one)).collect()
        })
    }

    /// Revokes every certificate and token that has this role and name, even as an additional role.
    pub fn revoke(&self, role: Role, name: &str) -> Result<Vec<Issued>, Error> {
        let revoke = |one: &mut Issued| {
            one.revoked = true;
            one.clone()
        };
        self.change(|record| Ok(record.of(role, name)?.map(revoke).collect()))
    }

    /// Creates a new authority, which signs from now on and is trusted beside the old one. False if that was done already.
    pub fn rotate(&self) -> Result<bool, Error> {
        self.change(|record| {
            if record.old.is_some() && !record.signer.facts.is_expired() {
                return Ok(false);
            }
            record.old = Some(std::mem::replace(&mut record.signer, Signer::new()?));
            Ok(true)
        })
    }

    /// Drops the old authority, unless an identity's newest valid certificate is from it. False if there is none.
    pub fn finish_rotation(&self) -> Result<bool, Error> {
        self.change(|record| {
            let in_use = |one: &&Issued| one.is_current() && !one.token && !one.is_expired();
            let is_old = |one: &&Issued| one.authority != record.signer.facts.serial;
            let waiting = record.issued.iter().filter(in_use).filter(is_old);
            let names: Vec<_> = waiting.map(|one| format!("{} {}", one.role, one.name)).collect();
            if !names.is_empty() {
                return Err(Error::WrongState(format!(
                    "the old authority is still needed by {}: run `covenant pki renew` and copy the directories first",
                    names.join(", ")
                )));
            }
            Ok(record.old.take().is_some())
        })
    }

    /// The trusted authorities, newest first. Their role is `authority`.
    pub fn authorities(&self) -> Result<Vec<Issued>, Error> {
        let facts = |(at, one): (usize, &Signer)| Issued {
            dir: self.dir.clone(),
            replaced: at > 0,
            ..one.facts.clone()
        };
        self.change(|record| Ok(record.signers().enumerate().map(facts).collect()))
    }

    /// Each identity's newest certificate and token, and the earlier ones that have neither expired nor lost their authority.
    pub fn list(&self) -> Result<Vec<Issued>, Error> {
        self.change(|record| {
            let is_trusted =
                |one: &Issued| one.token || record.signers().any(|by| by.facts.serial == one.authority);
            let mut all = record.issued.clone();
            all.retain(|one| !one.replaced || (!one.is_expired() && is_trusted(one)));
            all.sort_by(|a, b| a.dir.cmp(&b.dir));
            Ok(all)
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut Record) -> Result<T, Error>) -> Result<T, Error> {
        store::change(&self.dir, change)
    }
}

/// Returns the databases sorted, and each only once.
fn check_databases(request: &Request, databases: &[String]) -> Result<Vec<String>, Error> {
    let has = |role| request.role == role || request.also.contains(&role);
    if has(Role::Database) {
        return Err(invalid(
            "a database has no credentials of its own: issue `caller NAME --database DATABASE` for an application, \
             or `participant DATABASE` for its agent",
        ));
    }
    if !databases.is_empty() && !has(Role::Caller) {
        return Err(invalid(
            "only a caller needs --database, and an operator may use every database: leave it out, or add --also caller",
        ));
    }
    let databases = BTreeSet::from_iter(databases);
    if databases.len() > MAX_DATABASES {
        let count = databases.len();
        return Err(invalid(format!(
            "there are {count} databases: give at most {MAX_DATABASES}, or issue several identities"
        )));
    }
    let name = |name: &String| Ok(Identity::new(Role::Database, name).map_err(invalid)?.name);
    databases.into_iter().map(name).collect()
}

fn lines(errors: &[Error]) -> String {
    errors.iter().map(|error| format!("\n{error}")).collect()
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn invalid(why: impl ToString) -> Error {
    Error::Invalid(why.to_string())
}
