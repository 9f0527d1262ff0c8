//! Roles and names, and how a certificate carries them.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use x509_parser::extensions::GeneralName;

use crate::Denied;
use crate::limits::EXPIRY_WARNING_SECONDS;

/// An identity is a URI, not a field of the subject, so that a company's authority never issues one by accident.
const SCHEME: &str = "covenant://";

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'@');

/// What somebody may do; [`crate::roles`] has the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Role {
    /// Runs transactions and sagas.
    Caller,
    /// Joins, or serves actions, under its own name.
    Participant,
    /// Reads and acknowledges events under its own name.
    Consumer,
    /// Reads everything but backups, and changes nothing.
    Viewer,
    /// Runs admin commands, and may make every call except those of participants and coordinators.
    Operator,
    /// Reads metrics and the status.
    Monitor,
    /// The coordinator itself.
    Coordinator,
    /// Lets a caller use the database with this name in its transactions. It allows no call by itself.
    Database,
}

impl Role {
    /// Every role.
    pub const ALL: &[Self] = &[
        Self::Caller,
        Self::Participant,
        Self::Consumer,
        Self::Viewer,
        Self::Operator,
        Self::Monitor,
        Self::Coordinator,
        Self::Database,
    ];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|role| role.to_string() == text);
        found
            .copied()
            .ok_or_else(|| format!("no such role; give one of {}", list(Self::ALL, ", ")))
    }
}

pub(crate) fn list(items: &[impl ToString], between: &str) -> String {
    let words = items.iter().map(ToString::to_string);
    words.collect::<Vec<_>>().join(between)
}

/// A role, and the name of whoever has it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Identity {
    /// The role.
    pub role: Role,
    /// 1 to 128 printable ASCII characters without space and slash.
    pub name: String,
}

impl Identity {
    /// # Errors
    /// What is wrong with the name.
    pub fn new(role: Role, name: &str) -> Result<Self, String> {
        if !(1..=128).contains(&name.len())
            || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
        {
            return Err(format!(
                "the name is {name:?}; give 1 to 128 printable ASCII characters without space and slash"
            ));
        }
        Ok(Self {
            role,
            name: name.to_owned(),
        })
    }

    /// The URI that a certificate carries: `covenant://ROLE/NAME`.
    #[must_use]
    pub fn to_uri(&self) -> String {
        let name = utf8_percent_encode(&self.name, ESCAPED);
        format!("{SCHEME}{}/{name}", self.role)
    }

    fn from_uri(uri: &str) -> Option<Self> {
        let (role, name) = uri.strip_prefix(SCHEME)?.split_once('/')?;
        Self::new(role.parse().ok()?, &percent_decode_str(name).decode_utf8().ok()?).ok()
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.name)
    }
}

/// The fields of a certificate. Parsing does not verify it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Certificate {
    /// The serial number in lower-case hex, without leading zeros.
    pub serial: String,
    /// Its subject, such as `CN=ledger-a`.
    pub subject: String,
    /// Its authority's subject.
    pub issuer: String,
    /// Its roles.
    pub identities: Vec<Identity>,
    /// The DNS names and addresses that it may serve.
    pub hosts: Vec<String>,
    /// The start of its validity, in seconds since the Unix epoch.
    pub not_before: i64,
    /// The end of its validity, in seconds since the Unix epoch.
    pub not_after: i64,
}

impl Certificate {
    /// # Errors
    /// Why the bytes are not an X.509 certificate in DER.
    pub fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
        let names = parsed
            .subject_alternative_name()
            .map_err(|error| error.to_string())?;
        let (mut identities, mut hosts) = (Vec::new(), Vec::new());
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match *name {
                GeneralName::URI(uri) => identities.extend(Identity::from_uri(uri)),
                GeneralName::DNSName(host) => hosts.push(host.to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let v4 = <[u8; 4]>::try_from(bytes).map(std::net::IpAddr::from);
                    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into));
                    hosts.extend(address.map(|address| address.to_string()));
                }
                _ => {}
            }
        }
        Ok(Self {
            serial: crate::hex(parsed.raw_serial()).trim_start_matches('0').to_owned(),
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            identities,
            hosts,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
        })
    }

    /// Whether it expires within two weeks, or has expired.
    #[must_use]
    pub fn expires_soon(&self) -> bool {
        self.not_after - crate::now() < EXPIRY_WARNING_SECONDS
    }

    /// A sentence that says when it expires.
    #[must_use]
    pub fn expiry(&self) -> String {
        let verb = if self.not_after < crate::now() {
            "expired"
        } else {
            "expires"
        };
        format!(
            "the certificate of {self} {verb} at {}",
            crate::time_text(self.not_after)
        )
    }

    /// Whether it has roles, but not this one. A server's certificate needs no role: its host name identifies it.
    #[must_use]
    pub fn is_other_than(&self, role: Role) -> bool {
        !self.identities.is_empty() && self.identities.iter().all(|one| one.role != role)
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.identities.is_empty() {
            return f.write_str(&self.subject);
        }
        f.write_str(&list(&self.identities, " and "))
    }
}

/// Who made a call. The default is an anonymous peer on a port that allows clear text, who may do everything.
#[derive(Clone, Default, Debug)]
pub struct Peer(Option<Arc<Known>>);

#[derive(Debug)]
struct Known {
    identities: Vec<Identity>,
    proof: String,
    is_token: bool,
}

impl Peer {
    pub(crate) fn known(identities: Vec<Identity>, is_token: bool, id: &str) -> Self {
        let proof = format!("{} {id}", if is_token { "token" } else { "certificate" });
        Self(Some(Arc::new(Known {
            identities,
            proof,
            is_token,
        })))
    }

    /// Who made this request; anonymous if the server has no [`Gate`](crate::Gate).
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Its roles; none if it is anonymous.
    #[must_use]
    pub fn identities(&self) -> &[Identity] {
        self.0.as_ref().map_or(&[], |known| &known.identities)
    }

    /// The peer's name, preferably as an operator, and its proof: `certificate SERIAL` or `token HASH`.
    #[must_use]
    pub fn operator(&self) -> Option<(&str, &str)> {
        let known = self.0.as_ref()?;
        let found = known.identities.iter().find(|one| one.role == Role::Operator);
        Some((&found.or(known.identities.first())?.name, &known.proof))
    }

    /// # Errors
    /// WRONG_ROLE if the peer is authenticated and has none of `roles`. `what` names the call in the message.
    pub fn require(&self, roles: &[Role], what: &str) -> Result<(), Denied> {
        if self.0.is_none() || self.identities().iter().any(|one| roles.contains(&one.role)) {
            return Ok(());
        }
        let (who, needed) = (list(self.identities(), " and "), list(roles, " or "));
        let way = if self.0.as_ref().is_some_and(|known| known.is_token) {
            "that identity came from a token (COVENANT_TOKEN, --token-file or `token` in --tls-dir), which wins over a \
             certificate: remove it, or use one with that role (`covenant pki issue ROLE NAME --token`)"
        } else {
            "use a certificate or token with that role (`covenant pki issue ROLE NAME`)"
        };
        let cause = format!("{who} may not call {what}, which needs the role {needed}");
        Err(Denied::new("WRONG_ROLE", cause, way))
    }

    /// # Errors
    /// WRONG_NAME, which is also logged, if the peer is authenticated and does not have this role under this name.
    pub fn require_name(&self, role: Role, name: &str) -> Result<(), Denied> {
        if self.0.is_none()
            || self
                .identities()
                .iter()
                .any(|one| one.role == role && one.name == name)
        {
            return Ok(());
        }
        let cause = format!(
            "{} may not act as the {role} {name}",
            list(self.identities(), " and ")
        );
        let way = format!("correct the name, or use its own certificate (`covenant pki issue {role} NAME`)");
        Err(Denied::new("WRONG_NAME", cause, &way).noted(None))
    }

    /// # Errors
    /// WRONG_NAME, which is also logged, if the peer is authenticated, is no operator, and may not use this database.
    pub fn require_database(&self, name: &str) -> Result<(), Denied> {
        let allows =
            |one: &Identity| one.role == Role::Operator || (one.role == Role::Database && one.name == name);
        if self.0.is_none() || self.identities().iter().any(allows) {
            return Ok(());
        }
        let who = list(self.identities(), " and ");
        let cause = format!("{who} may not use the database {name}");
        let way = "correct the name, or use a certificate or token that allows this database \
                   (`covenant pki issue caller NAME --database DATABASE`)";
        Err(Denied::new("WRONG_NAME", cause, way).noted(None))
    }
}
