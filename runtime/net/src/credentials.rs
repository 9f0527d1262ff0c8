//! Holds a process's certificates and tokens, and reloads them when their files change.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tonic::metadata::AsciiMetadataValue;

use crate::access::Access;
use crate::files::{Stamp, bearer};
use crate::limits::RELOAD_PERIOD;
use crate::verify::{Authorities, Own, Wanted, verify};
use crate::{Certificate, Denied, Files, FilesError, Peer, Role, lock, token_hash, unsupported};

/// After this many periods, files that could not be used are read again although they have not changed.
const RETRY_PERIODS: u64 = 10;

/// At the start, a certificate and a key that cannot be used are read again for this many periods. A renewal cannot
/// replace both files at once, and a new process has no older pair to use meanwhile.
const RENEWAL_PERIODS: u32 = 10;

static PROCESS_FILES: OnceLock<Files> = OnceLock::new();
static PROCESS: Mutex<Option<Credentials>> = Mutex::new(None);

/// The content of the files at one moment.
#[derive(Default)]
pub(crate) struct Trust {
    pub(crate) files: Files,
    stamps: [Stamp; 5],
    pub(crate) authorities: Option<Arc<Authorities>>,
    pub(crate) own: Option<Arc<Own>>,
    pub(crate) access: Access,
    token: Option<AsciiMetadataValue>,
    /// Why a file could not be used.
    pub(crate) problem: Option<FilesError>,
}

impl Trust {
    pub(crate) fn load(files: &Files) -> Result<Self, FilesError> {
        let mut trust = Self::default().reread(files, RENEWAL_PERIODS);
        trust.problem.take().map_or(Ok(trust), Err)
    }

    /// Reads the files again. Each unusable part keeps its old value, so a half-copied key does not delay a revocation.
    fn reread(&self, files: &Files, renewal_periods: u32) -> Self {
        let stamps = files.stamps();
        let own = files.own(self.own.is_some()).or_else(|first| {
            let later = |_| {
                std::thread::sleep(RELOAD_PERIOD);
                files.own(true).ok()
            };
            (0..renewal_periods).find_map(later).ok_or(first)
        });
        let (authorities, token) = (files.authorities(), files.token());
        let mut access = Access::default();
        let is_needed = self.access.has_file && !self.access.revoked.is_empty();
        let read = files.read_access(is_needed, &mut access);
        // Revocations last until a restart, because an emptied or truncated file looks valid.
        access.revoked.extend(self.access.revoked.iter().cloned());
        let problems = [
            authorities.as_ref().err(),
            own.as_ref().err(),
            read.as_ref().err(),
            token.as_ref().err(),
        ];
        let problem = problems.into_iter().flatten().next().cloned();
        let mut new = Self {
            problem,
            files: files.clone(),
            stamps,
            authorities: authorities.unwrap_or_else(|_| self.authorities.clone()),
            own: own.unwrap_or_else(|_| self.own.clone()),
            token: token.unwrap_or_else(|_| self.token.clone()),
            access,
        };
        if let Some(why) = self.own.as_ref().and_then(|old| new.why_worse_than(old)) {
            let way = "the old one stays in use. Copy a valid certificate, or restart to use the new one";
            new.problem
                .get_or_insert(FilesError(format!("the new certificate {why}, so {way}")));
            new.own.clone_from(&self.own);
        }
        new
    }

    /// Verifies a chain against the current authorities and revocations; see [`verify`].
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        server: Option<&Wanted>,
    ) -> Result<Certificate, Denied> {
        verify(self.authorities.as_deref(), &self.access.revoked, chain, server)
    }

    /// The code with which a peer that has the same files would refuse `own` as a client's certificate.
    fn refusal_as_client(&self, own: &Own) -> Option<&'static str> {
        self.verify(&own.chain, None).err().map(|denied| denied.code)
    }

    /// The same for a server's certificate, which needs neither a role nor the usage clientAuth.
    fn refusal_as_server(&self, own: &Own) -> Option<&'static str> {
        let is_for_clients = |code: &&str| ["NO_ROLE", "CERTIFICATE_INVALID"].contains(code);
        self.refusal_as_client(own).filter(|code| !is_for_clients(code))
    }

    /// Why a client with the same files would refuse this process as a server, whichever of its hosts it connects to.
    pub(crate) fn denial_as_server(&self) -> Option<Denied> {
        let wanted = Wanted {
            host: std::net::IpAddr::from([127, 0, 0, 1]).into(),
            role: None,
        };
        let denied = self.verify(&self.own.as_ref()?.chain, Some(&wanted)).err()?;
        match denied.code {
            // The check stops at the host, before it looks at revocations and at the authority's dates.
            "WRONG_HOST" => {
                let denied = self.verify(&self.own.as_ref()?.chain, None).err()?;
                matches!(denied.code, "CERTIFICATE_EXPIRED" | "CERTIFICATE_REVOKED").then_some(denied)
            }
            _ => Some(denied),
        }
    }

    /// Why peers that still accept `old` would refuse the new certificate, if they would.
    fn why_worse_than(&self, old: &Own) -> Option<String> {
        let new = self.own.as_ref()?;
        let refusal = match self.refusal_as_client(old) {
            None => self.refusal_as_client(new),
            Some(_) if self.refusal_as_server(old).is_none() => self.refusal_as_server(new),
            Some(_) => return None,
        };
        let (was, now) = (&old.certificates[0], &new.certificates[0]);
        let is_lost =
            |role: &Role| now.is_other_than(*role) && was.identities.iter().any(|one| one.role == *role);
        let lost = [Role::Coordinator, Role::Participant].into_iter().find(is_lost);
        let refusal = refusal.map(|code| format!("would be refused with {code}"));
        refusal.or(lost.map(|role| format!("is that of {now}, not a {role}'s")))
    }
}

#[derive(Default)]
struct Shared {
    trust: watch::Sender<Arc<Trust>>,
    is_followed: Mutex<bool>,
}

/// Whom a process trusts, and how it proves who it is. Clones share the files; the default has none.
#[derive(Clone, Default)]
pub struct Credentials {
    shared: Arc<Shared>,
    token: Option<AsciiMetadataValue>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.trust().files).finish()
    }
}

impl Credentials {
    /// Reads the files, and again whenever they change.
    ///
    /// # Errors
    /// The first file that cannot be used. For the certificate and its key, the call first blocks for a second.
    pub fn load(files: &Files) -> Result<Self, FilesError> {
        let credentials = Self::default();
        credentials.replace(Trust::load(files)?)?;
        Ok(credentials)
    }

    /// Sets the files for [`Credentials::of_process`]. It has no effect once they have been set or used.
    pub fn set_process_files(files: Files) {
        PROCESS_FILES.get_or_init(|| files);
    }

    /// The process's files; by default [`Files::from_env`].
    pub fn process_files() -> &'static Files {
        PROCESS_FILES.get_or_init(Files::from_env)
    }

    /// The default credentials of clients: the process's files, and the token in `COVENANT_TOKEN`.
    ///
    /// # Errors
    /// As [`Credentials::load`].
    pub fn of_process() -> Result<Self, FilesError> {
        let mut kept = lock(&PROCESS);
        if let Some(credentials) = &*kept {
            return Ok(credentials.clone());
        }
        let (files, variable) = (Self::process_files(), "COVENANT_TOKEN");
        let mut credentials = Self::load(files)?;
        let token = std::env::var(variable).unwrap_or_default();
        if !token.is_empty() && files.token.is_none() {
            credentials = credentials
                .with_token(&token)
                .map_err(|why| FilesError(format!("{variable}: {why}")))?;
        }
        Ok(kept.insert(credentials).clone())
    }

    /// The same files, with this token for calls. Servers then use the token instead of the certificate.
    ///
    /// # Errors
    /// If the text is not a well-formed token.
    pub fn with_token(&self, token: &str) -> Result<Self, FilesError> {
        Ok(Self {
            shared: Arc::clone(&self.shared),
            token: Some(bearer(token)?),
        })
    }

    /// The holder of this token, according to the current access file.
    ///
    /// # Errors
    /// If it is unknown, revoked or expired.
    pub fn holder_of(&self, token: &str) -> Result<Peer, Denied> {
        Ok(self.trust().access.bearer(&token_hash(token))?.0)
    }

    /// The process's own certificate, as it is now.
    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        self.trust().own.as_ref()?.certificates.first().cloned()
    }

    /// The code with which every peer refuses the process's certificate, if that is out of date or revoked.
    #[must_use]
    pub fn lapse(&self) -> Option<&'static str> {
        let trust = self.trust();
        // Peers may trust an authority that this process does not.
        trust
            .refusal_as_server(trust.own.as_ref()?)
            .filter(|code| !["UNKNOWN_AUTHORITY", unsupported::CODE].contains(code))
    }

    /// Why a client with the same files would refuse this process as the server at this URL.
    #[must_use]
    pub fn denial_at(&self, url: Option<&str>) -> Option<Denied> {
        let (trust, url) = (self.trust(), url.and_then(|url| url.parse::<http::Uri>().ok()));
        let host = url
            .as_ref()
            .and_then(|url| url.host()?.trim_matches(['[', ']']).to_owned().try_into().ok());
        let Some(host) = host else {
            return trust.denial_as_server();
        };
        trust
            .verify(&trust.own.as_ref()?.chain, Some(&Wanted { host, role: None }))
            .err()
    }

    pub(crate) fn authorization(&self) -> Option<AsciiMetadataValue> {
        self.token.clone().or_else(|| self.trust().token.clone())
    }

    pub(crate) fn trust(&self) -> Arc<Trust> {
        Arc::clone(&self.shared.trust.borrow())
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Arc<Trust>> {
        self.shared.trust.subscribe()
    }

    /// Makes every connection check its peer again.
    pub(crate) fn touch(&self) {
        self.shared.trust.send_modify(|_| {});
    }

    pub(crate) fn replace(&self, mut trust: Trust) -> Result<(), FilesError> {
        let mut is_followed = lock(&self.shared.is_followed);
        if !*is_followed && trust.files != Files::default() {
            let shared = Arc::downgrade(&self.shared);
            let thread = std::thread::Builder::new().name("credentials".to_owned());
            let started = thread.spawn(move || follow(&shared));
            started.map_err(|error| {
                FilesError(format!(
                    "could not start the thread that reloads the TLS files: {error}"
                ))
            })?;
            *is_followed = true;
        }
        self.shared.trust.send_modify(|old| {
            trust.access.revoked.extend(old.access.revoked.iter().cloned());
            *old = Arc::new(trust);
        });
        Ok(())
    }
}

/// Reloads changed files. It polls, because file notifications miss swapped symbolic links and network file systems. It
/// has its own thread, because a network file system can hang.
fn follow(shared: &Weak<Shared>) {
    let mut seen = <[Stamp; 5]>::default();
    for period in 1_u64.. {
        std::thread::sleep(RELOAD_PERIOD);
        let Some(shared) = shared.upgrade() else { return };
        let old = Arc::clone(&shared.trust.borrow());
        let before = std::mem::replace(&mut seen, old.files.stamps());
        let retry = old.problem.is_some() && period.is_multiple_of(RETRY_PERIODS);
        if seen != before || (seen == old.stamps && !retry) {
            continue;
        }
        let new = old.reread(&old.files, 0);
        if old.files.stamps() != seen || (new.stamps == old.stamps && new.problem == old.problem) {
            continue;
        }
        let problem = new.problem.clone();
        shared.trust.send_modify(|current| {
            // Skip the update if `replace` installed other files meanwhile.
            if Arc::ptr_eq(current, &old) {
                *current = Arc::new(new);
            }
        });
        match problem {
            Some(problem) => tracing::error!(code = "TLS_FILES", "a changed file was not loaded: {problem}"),
            None => tracing::info!("the changed TLS files were loaded"),
        }
    }
}
