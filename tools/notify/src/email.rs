//! Sends an e-mail by SMTP.
//!
//! It sends the SMTP commands one by one, because the library's `send` does not tell whether an error came before the
//! text (nothing was sent) or after it (unknown).

use std::path::Path;
use std::time::{Duration, Instant};

use covenant_net::Secret;
use lettre::Address;
use lettre::address::Envelope;
use lettre::message::{Mailbox, MultiPart};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailBodyParameter, MailParameter};
use tokio::sync::Mutex;

use crate::attempt::{Cause, Unsent};
use crate::database::system_time;
use crate::message::Message;
use crate::reply::{Stage, judge};

const FORMS: &str = "give smtp://HOST:PORT (STARTTLS), smtps://HOST:PORT (TLS) or smtp+plain://HOST:PORT, without user or password";
const LOGIN_NEEDS_TLS: &str = "a login needs TLS; use smtp:// or smtps://";

/// A connection that was idle for longer is not reused: a firewall may have silently dropped it.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// The longest wait for the first answer on a reused connection. After it, a new connection is made.
const REUSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A mail server, and the open connections to it.
pub struct Smtp {
    server: (String, u16),
    tls: Option<TlsParameters>,
    is_starttls: bool,
    login: Option<(String, Secret<String>)>,
    hello: ClientId,
    from: Mailbox,
    timeout: Duration,
    idle: Mutex<Vec<(Instant, AsyncSmtpConnection)>>,
}

impl Smtp {
    /// `login` is user and password. `authorities` is PEM, and replaces the system's. `timeout` bounds each step.
    /// The error says which argument is wrong.
    pub fn new(
        url: &str,
        from: &str,
        login: Option<(String, String)>,
        authorities: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, String> {
        let parsed = url::Url::parse(url).ok().filter(|_| !url.contains(['@', '?']));
        let url = parsed.ok_or(FORMS)?;
        let host = ascii(url.host_str().ok_or(FORMS)?).ok_or(FORMS)?;
        let host = host.trim_matches(['[', ']']).to_owned();
        if url.scheme() != "smtp+plain" && authorities.is_some_and(|pem| !pem.contains("BEGIN CERTIFICATE")) {
            return Err("the CA file holds no certificate in PEM format".into());
        }
        let from = mailbox(from)
            .ok_or_else(|| format!("the sender is {from:?}; write it as \"Bank <bank@example.com>\""))?;
        let tls = || {
            let mut tls = TlsParameters::builder(host.clone());
            if let Some(pem) = authorities {
                tls = tls
                    .certificate_store(CertificateStore::None)
                    .add_root_certificate(Certificate::from_pem(pem.as_bytes())?);
            }
            tls.build()
        };
        let (port, tls) = match url.scheme() {
            "smtp" => (587, Some(tls())),
            "smtps" => (465, Some(tls())),
            "smtp+plain" if login.is_some() => return Err(LOGIN_NEEDS_TLS.into()),
            "smtp+plain" => (25, None),
            _ => return Err(FORMS.into()),
        };
        Ok(Self {
            server: (host, url.port().unwrap_or(port)),
            tls: tls
                .transpose()
                .map_err(|error| format!("TLS cannot be set up; check the CA file: {error}"))?,
            is_starttls: url.scheme() == "smtp",
            login: login.map(|(user, password)| (user, Secret::fixed(password))),
            // Strict servers refuse the library's default, 127.0.0.1.
            hello: ClientId::Domain(from.email.domain().to_owned()),
            from,
            timeout,
            idle: Mutex::default(),
        })
    }

    /// Logs in with the password in this file, without surrounding white space, and follows the file's changes.
    pub fn with_password_file(self, user: &str, path: &Path) -> Result<Self, String> {
        if self.tls.is_none() {
            return Err(LOGIN_NEEDS_TLS.into());
        }
        let password = Secret::from_file(path, |text| match text.trim() {
            "" => Err("it is empty; write the password into it".into()),
            password => Ok(password.to_owned()),
        })?;
        let login = Some((user.to_owned(), password));
        Ok(Self { login, ..self })
    }

    /// Gives this host name or IP address in EHLO, instead of the sender's domain.
    pub fn with_hello(self, name: &str) -> Result<Self, String> {
        let host = name.parse().map(url::Host::Ipv6);
        let hello = match host.or_else(|_| url::Host::parse(name)) {
            Ok(url::Host::Domain(name)) => ClientId::Domain(name),
            Ok(url::Host::Ipv4(address)) => ClientId::Ipv4(address),
            Ok(url::Host::Ipv6(address)) => ClientId::Ipv6(address),
            Err(_) => {
                return Err(format!(
                    "the name is {name:?}; give a host name such as app.example.com"
                ));
            }
        };
        Ok(Self { hello, ..self })
    }

    pub(crate) async fn send(&self, message: &Message<'_>) -> Result<(), Unsent> {
        let to = with_ascii_domain(message.to.parse().map_err(|error| Cause::Refused.with(error))?);
        let text = self
            .compose(message, &to)
            .map_err(|error| Cause::Refused.with(error))?;
        let mut connection = self.step(None, self.begin(!text.is_ascii())).await?;
        if !connection.server_info().supports_feature(Extension::SmtpUtfEight) {
            let lacks =
                |whose| format!("the {whose} address is not ASCII, and the mail server lacks SMTPUTF8");
            if !self.from.email.user().is_ascii() {
                return Err(Cause::Outage.with(lacks("sender's")));
            } else if !to.user().is_ascii() {
                return Err(Cause::Refused.with(lacks("recipient's")));
            }
        }
        let command = Rcpt::new(to, Vec::new());
        self.step(Some(Stage::Recipient), connection.command(command))
            .await?;
        self.step(Some(Stage::Data), connection.command(Data)).await?;
        let code = self
            .step(Some(Stage::Text), connection.message(&text))
            .await?
            .code();
        // The library takes 3xx for success, too.
        if u16::from(code) / 100 != 2 {
            return Err(Cause::Unknown.with(format!(
                "the mail server answered {code} to the body of the message"
            )));
        }
        self.idle.lock().await.push((Instant::now(), connection));
        Ok(())
    }

    /// Waits for the server's answer. Without a stage no recipient is named yet, so a failure concerns all messages.
    async fn step<T>(
        &self,
        stage: Option<Stage>,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Unsent> {
        let (silence, timeout) = match stage {
            None => (Cause::Outage, self.timeout),
            Some(Stage::Recipient | Stage::Data) => (Cause::Restricted, self.timeout),
            // Giving up after the text causes duplicates, so RFC 5321 (4.5.3.2.6) waits longest there.
            Some(Stage::Text) => (Cause::Unknown, 5 * self.timeout),
        };
        let late = |_| silence.with(format!("the mail server did not answer within {timeout:?}"));
        let answer = tokio::time::timeout(timeout, answer).await.map_err(late)?;
        answer.map_err(|error| match stage.zip(error.status()) {
            Some((stage, code)) => {
                let reply = std::error::Error::source(&error).map(ToString::to_string);
                judge(stage, code.into(), &reply.unwrap_or_default()).with(error)
            }
            None => silence.with(error),
        })
    }

    /// A connection on which MAIL FROM is accepted.
    async fn begin(&self, is_utf8: bool) -> Result<AsyncSmtpConnection, Error> {
        let mail = |connection: &AsyncSmtpConnection| {
            let mut options = Vec::new();
            if is_utf8 && connection.server_info().supports_feature(Extension::SmtpUtfEight) {
                options = vec![
                    MailParameter::SmtpUtfEight,
                    MailParameter::Body(MailBodyParameter::EightBitMime),
                ];
            }
            Mail::new(Some(self.from.email.clone()), options)
        };
        let idle = self.idle.lock().await.pop();
        // The server may have closed it meanwhile.
        if let Some((since, mut connection)) = idle
            && since.elapsed() < MAX_IDLE
        {
            let (command, wait) = (mail(&connection), REUSE_TIMEOUT.min(self.timeout / 3));
            if let Ok(Ok(_)) = tokio::time::timeout(wait, connection.command(command)).await {
                return Ok(connection);
            }
        }
        let mut connection = AsyncSmtpConnection::connect_tokio1(
            self.server.clone(),
            Some(self.timeout / 3),
            &self.hello,
            self.tls.clone().filter(|_| !self.is_starttls),
            None,
        )
        .await?;
        if let Some(tls) = self.tls.clone().filter(|_| self.is_starttls) {
            connection.starttls(tls, &self.hello).await?;
        }
        if let Some((user, password)) = &self.login {
            let login = Credentials::new(user.clone(), password.current().to_string());
            connection.auth(DEFAULT_MECHANISMS, &login).await?;
        }
        connection.command(mail(&connection)).await?;
        Ok(connection)
    }

    fn compose(&self, message: &Message, to: &Address) -> Result<Vec<u8>, lettre::error::Error> {
        let greeting = format!("Hello {}", message.name).trim_end().to_owned();
        let html = |text: &str| {
            text.replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('>', "&gt;")
        };
        let parts = MultiPart::alternative_plain_html(
            format!("{greeting},\n\n{}\n", message.body),
            format!("<p>{},</p>\n<p>{}</p>\n", html(&greeting), html(&message.body)),
        );
        // Mail readers decode "=?" in a header, even between quotation marks.
        let name = Some(message.name.to_owned()).filter(|name| !name.is_empty() && !name.contains("=?"));
        let mail = lettre::Message::builder()
            .envelope(Envelope::new(Some(self.from.email.clone()), vec![to.clone()])?)
            .message_id(Some(format!("<{}@{}>", message.key(), self.from.email.domain())))
            .date(system_time(message.time_ms).min(std::time::SystemTime::now()))
            .from(self.from.clone())
            .to(Mailbox::new(name, to.clone()))
            .subject(&message.title);
        Ok(mail.multipart(parts)?.formatted())
    }
}

/// A host name in ASCII (Punycode), which every server takes.
fn ascii(host: &str) -> Option<String> {
    url::Host::parse(host).ok().map(|host| host.to_string())
}

fn with_ascii_domain(address: Address) -> Address {
    let domain = ascii(address.domain()).filter(|_| !address.domain().is_ascii());
    let converted = domain.and_then(|domain| Address::new(address.user(), domain).ok());
    converted.unwrap_or(address)
}

/// Reads `ADDRESS` or `NAME <ADDRESS>`. The name may have commas and brackets without quotation marks.
fn mailbox(text: &str) -> Option<Mailbox> {
    let unquoted = || {
        let (name, address) = text.trim().strip_suffix('>')?.split_once('<')?;
        let name =
            Some(name.trim()).filter(|name| !name.contains(|one: char| one.is_control() || one == '@'))?;
        Some(Mailbox::new(Some(name.to_owned()), address.parse().ok()?))
    };
    let Mailbox { name, email } = text.parse().ok().or_else(unquoted)?;
    Some(Mailbox::new(name, with_ascii_domain(email)))
}
