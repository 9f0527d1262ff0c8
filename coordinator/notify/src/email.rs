//! Sends an e-mail by SMTP.
//!
//! It sends the SMTP commands one by one, because the library's `send` does not tell whether an error came before the
//! text (nothing was sent) or after it (unknown).

use std::time::{Duration, Instant};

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

const FORMS: &str = "give smtp://HOST:PORT (STARTTLS), smtps://HOST:PORT (TLS) or smtp+plain://HOST:PORT, without user or password";

/// A connection that was idle for longer is not reused: a firewall may have silently dropped it.
const MAX_IDLE: Duration = Duration::from_secs(30);

/// A mail server, and the open connections to it.
pub struct Smtp {
    server: (String, u16),
    tls: Option<TlsParameters>,
    is_starttls: bool,
    login: Option<Credentials>,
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
        let host = url.host_str().ok_or(FORMS)?.trim_matches(['[', ']']).to_owned();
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
            "smtp+plain" if login.is_some() => {
                return Err("a login needs TLS; use smtp:// or smtps://".into());
            }
            "smtp+plain" => (25, None),
            _ => return Err(FORMS.into()),
        };
        Ok(Self {
            server: (host, url.port().unwrap_or(port)),
            tls: tls
                .transpose()
                .map_err(|error| format!("TLS cannot be set up; check the CA file: {error}"))?,
            is_starttls: url.scheme() == "smtp",
            login: login.map(Credentials::from),
            from: from
                .parse()
                .map_err(|_| format!("the sender is {from:?}; write it as \"Bank <bank@example.com>\""))?,
            timeout,
            idle: Mutex::default(),
        })
    }

    pub(crate) async fn send(&self, message: &Message<'_>) -> Result<(), Unsent> {
        let to: Address = message.to.parse().map_err(|error| Cause::Refused.with(error))?;
        let text = self
            .compose(message, &to)
            .map_err(|error| Cause::Refused.with(error))?;
        // A refusal of the login or of the sender concerns all messages.
        let begun = self.step(Cause::Outage, self.begin(!text.is_ascii())).await;
        let mut connection = begun.map_err(|unsent| Cause::Outage.with(unsent.why))?;
        self.step(Cause::Deferred, connection.command(Rcpt::new(to, Vec::new())))
            .await?;
        self.step(Cause::Deferred, connection.command(Data)).await?;
        let code = self.step(Cause::Unknown, connection.message(&text)).await?.code();
        // The library takes 3xx for success, too.
        if u16::from(code) / 100 != 2 {
            return Err(Cause::Unknown.with(format!("the mail server answered {code} to the text")));
        }
        self.idle.lock().await.push((Instant::now(), connection));
        Ok(())
    }

    /// Waits for the server's answer. `silence` is the cause to report if none comes.
    async fn step<T>(
        &self,
        silence: Cause,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Unsent> {
        // Giving up after the text causes duplicates, so RFC 5321 (4.5.3.2.6) waits longest there.
        let timeout = self.timeout * if matches!(silence, Cause::Unknown) { 5 } else { 1 };
        let late = |_| silence.with(format!("the mail server did not answer within {timeout:?}"));
        let answer = tokio::time::timeout(timeout, answer).await.map_err(late)?;
        answer.map_err(|error| match error.status().map(u16::from) {
            // "Closing the connection" and "log in first".
            Some(421 | 530) => Cause::Outage.with(error),
            Some(500..) => Cause::Refused.with(error),
            Some(_) => Cause::Deferred.with(error),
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
            && connection.command(mail(&connection)).await.is_ok()
        {
            return Ok(connection);
        }
        let (hello, at_once) = (
            // Strict servers refuse the library's default, 127.0.0.1.
            ClientId::Domain(self.from.email.domain().to_owned()),
            self.tls.clone().filter(|_| !self.is_starttls),
        );
        let mut connection = AsyncSmtpConnection::connect_tokio1(
            self.server.clone(),
            Some(self.timeout / 3),
            &hello,
            at_once,
            None,
        )
        .await?;
        if let Some(tls) = self.tls.clone().filter(|_| self.is_starttls) {
            connection.starttls(tls, &hello).await?;
        }
        if let Some(login) = &self.login {
            connection.auth(DEFAULT_MECHANISMS, login).await?;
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
