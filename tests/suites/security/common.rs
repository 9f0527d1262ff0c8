//! Makes certificates that `covenant pki` would not, and calls any RPC by its path.

use std::fs;
use std::path::{Path, PathBuf};

use covenant_client::{Link, Refusal};
use covenant_proto::codec::WholeMessages;
use covenant_tests::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use tempfile::TempDir;
use time::OffsetDateTime;
use tonic::Code;

pub(crate) const AUTHORITY: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);
pub(crate) const DAY: i64 = 86_400;
pub(crate) const STATUS: &str = "/covenant.v1.OperatorService/GetStatus";
pub(crate) const WATCH: &str = "/covenant.v1.TransactionService/WatchTransactions";

/// An authority other than `covenant pki`.
pub(crate) struct Authority {
    pub(crate) issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

impl Authority {
    /// One that is valid for so many days.
    pub(crate) fn new(name: &str, days: i64) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = AUTHORITY;
        params.not_after = from_now(days * DAY);
        Ok(Self {
            issuer: CertifiedIssuer::self_signed(params, KeyPair::generate()?)?,
            directory: scratch()?,
        })
    }

    /// An intermediate below it, with the serial number 77 in hex.
    pub(crate) fn intermediate(self) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "intermediate");
        (params.is_ca, params.serial_number) = (AUTHORITY, Some(0x77.into()));
        let issuer = CertifiedIssuer::signed_by(params, KeyPair::generate()?, &self.issuer)?;
        Ok(Self { issuer, ..self })
    }

    /// A new credentials directory for `ROLE/NAME` at 127.0.0.1.
    pub(crate) fn issue(&self, identity: &str) -> Result<PathBuf> {
        self.issue_with(identity, |_| {})
    }

    pub(crate) fn issue_with(
        &self,
        identity: &str,
        change: impl Fn(&mut CertificateParams),
    ) -> Result<PathBuf> {
        let mut params = CertificateParams::new(["127.0.0.1".into()])?;
        let uri = format!("covenant://{identity}").try_into()?;
        params.subject_alt_names.push(SanType::URI(uri));
        change(&mut params);
        let (key, directory) = (
            KeyPair::generate()?,
            tempfile::tempdir_in(&self.directory)?.keep(),
        );
        fs::write(directory.join("ca.crt"), self.issuer.pem())?;
        fs::write(
            directory.join("tls.crt"),
            params.signed_by(&key, &self.issuer)?.pem(),
        )?;
        fs::write(directory.join("tls.key"), key.serialize_pem())?;
        Ok(directory)
    }

    /// A coordinator with the credentials in `own`, which the test calls as an operator.
    pub(crate) fn coordinator(&self, own: &Path) -> Result<Launch> {
        let data = tempfile::tempdir_in(&self.directory)?.keep();
        Launch::coordinator(&data.join("c1"))?
            .tls(own, &self.issue("operator/admin")?)
            .watched()
    }
}

pub(crate) fn from_now(seconds: i64) -> OffsetDateTime {
    OffsetDateTime::now_utc() + time::Duration::seconds(seconds)
}

pub(crate) fn copy(file: &str, from: &Path, to: &Path) -> Result<()> {
    Ok(fs::copy(from.join(file), to.join(file)).map(drop)?)
}

/// Credentials that trust the same authority as these, and have no identity.
pub(crate) fn anonymous(like: &Path) -> Result<PathBuf> {
    let directory = tempfile::tempdir_in(like)?.keep();
    copy("ca.crt", like, &directory)?;
    Ok(directory)
}

/// Sends one message and returns the stream of answers, whose fields are not read.
pub(crate) async fn call(
    link: &Link,
    path: &str,
    message: impl prost::Message + 'static,
) -> tonic::Result<tonic::Streaming<()>> {
    let mut client = tonic::client::Grpc::new(link.channel());
    client.ready().await.expect("the channel runs");
    let request = link.request(message);
    let answers = client.server_streaming(request, path.parse().expect("a path"), WholeMessages::default());
    Ok(answers.await?.into_inner())
}

/// The code of a refused peer, or else the name of the gRPC status.
pub(crate) fn code<T>(answer: tonic::Result<T>) -> String {
    let status = answer.err().unwrap_or(tonic::Status::ok(""));
    match Refusal::from_status(&status) {
        Some(refusal)
            if matches!(
                status.code(),
                Code::Unauthenticated | Code::PermissionDenied | Code::Unavailable
            ) =>
        {
            refusal.reason
        }
        _ => format!("{:?}", status.code()),
    }
}

/// Whether a stream without answers still waits for one.
pub(crate) fn is_open(stream: &mut tonic::Streaming<()>) -> bool {
    futures_util::FutureExt::now_or_never(stream.message()).is_none()
}

/// Waits until a metric has this value.
pub(crate) async fn measures(server: &Server, name: &str, value: f64) -> Result<()> {
    eventually(async || server.samples().await?.are(&[(name, value)])).await
}
