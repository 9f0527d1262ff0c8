//! Whatever is wrong with a certificate, both sides say the cause and the way out.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_tests::prelude::*;
use covenant_tests::tls::link;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::common::*;

/// Credentials that trust `ours` and earn this code from a peer that is [`strict`].
pub(super) fn flawed(ours: &Authority, identity: &str, code: &str) -> Result<PathBuf> {
    let directory = ours.issue_with(identity, |it| match code {
        "CERTIFICATE_EXPIRED" => it.not_after = from_now(-DAY),
        "CERTIFICATE_NOT_YET_VALID" => it.not_before = from_now(DAY),
        "CERTIFICATE_REVOKED" => it.serial_number = Some(0xbad.into()),
        "CERTIFICATE_INVALID" => it.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::CodeSigning],
        "WRONG_HOST" => it.subject_alt_names[0] = rcgen::SanType::IpAddress([127, 0, 0, 2].into()),
        "NO_ROLE" => it.subject_alt_names.truncate(1),
        _ => {}
    })?;
    match code {
        "NO_CREDENTIALS" => anonymous(&directory),
        "WRONG_ROLE" => ours.issue("participant/a"),
        "UNKNOWN_AUTHORITY" => {
            let namesake = Authority::new("ours", 99)?;
            let foreign = namesake.issue(identity)?;
            copy("tls.crt", &foreign, &directory)?;
            copy("tls.key", &foreign, &directory).map(|()| directory)
        }
        _ => Ok(directory),
    }
}

fn strict(ours: &Authority, identity: &str) -> Result<PathBuf> {
    let directory = ours.issue(identity)?;
    std::fs::write(directory.join("access"), "revoked bad")?;
    Ok(directory)
}

/// Waits for one line of the log with all of these texts.
async fn logs(server: &mut Server, texts: &[&str]) -> Result<()> {
    eventually(async || {
        let process = server.process();
        ensure!(
            process.stderr().iter().any(|line| contains(line, texts).is_ok()),
            "no {texts:?}; {}",
            process.tail()
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_refused_client_and_its_server_both_say_why() -> Result<()> {
    let (ours, lapsed) = (Authority::new("ours", 99)?, Authority::new("lapsed", -1)?);
    let own = strict(&ours, "coordinator/c1")?;
    std::fs::write(own.join("ca.crt"), ours.issuer.pem() + &lapsed.issuer.pem())?;
    let mut server = ours.coordinator(&own)?.start().await?;
    let transfer = format!("{TRANSFER} --amount 1 --endpoint");
    for texts @ [code, ..] in [
        ["CERTIFICATE_EXPIRED", "expired at", "covenant pki renew"],
        ["CERTIFICATE_NOT_YET_VALID", "not valid before", "clock"],
        ["CERTIFICATE_REVOKED", "serial bad", "covenant pki issue"],
        ["CERTIFICATE_INVALID", "usage", "clientAuth"],
        ["UNKNOWN_AUTHORITY", "does not trust", "ca.crt"],
        ["NO_ROLE", "viewer, operator", "covenant://ROLE/NAME"],
        ["WRONG_ROLE", "participant a", "caller or operator"],
        ["NO_CREDENTIALS", "no certificate", "--tls-dir with tls.crt"],
        ["TLS_REQUIRED", "clear text", "https://"],
    ] {
        let scheme = if code == "TLS_REQUIRED" { "http" } else { "https" };
        let client = covenant(&transfer).arg(server.url().replace("https", scheme));
        client
            .tls(&flawed(&ours, "caller/shop", code)?)
            .exits(5)
            .await?
            .says(&texts)?;
        logs(&mut server, &texts).await?;
        measures(
            &server,
            &format!("covenant_access_denied_total{{code=\"{code}\"}}"),
            1.0,
        )
        .await?;
    }
    let marked = ours.issue_with("viewer/v", |it| it.is_ca = AUTHORITY)?;
    for (flags, exit, text) in [
        (format!("--tls-dir {}", marked.display()), 5, "CA:FALSE"),
        ("--tls-dir none".into(), 2, "TLS_FILES: none/ca.crt"),
        ("--tls-dir none".into(), 5, "uses clear text"),
    ] {
        let scheme = if text.contains("clear") { "http" } else { "https" };
        let status = covenant("status").env("COVENANT_ENDPOINT", server.url().replace("https", scheme));
        status.words(flags).exits(exit).await?.says(&[text])?;
    }
    let orphan = lapsed.issue("viewer/v")?;
    copy("ca.crt", &own, &orphan)?;
    server.covenant("status").tls(&orphan).exits(5).await?.says(&[
        "CERTIFICATE_EXPIRED",
        "CN=lapsed",
        "covenant pki rotate",
    ])
}

#[tokio::test]
async fn a_certificate_that_peers_would_refuse_replaces_no_good_one_and_is_named_at_a_start() -> Result<()> {
    let ours = Authority::new("ours", 99)?;
    let own = strict(&ours, "coordinator/c1")?;
    let mut server = ours.coordinator(&own)?.start().await?;
    for (code, said) in [
        ("CERTIFICATE_EXPIRED", "refused with CERTIFICATE_EXPIRED"),
        ("CERTIFICATE_REVOKED", "refused with CERTIFICATE_REVOKED"),
        ("UNKNOWN_AUTHORITY", "refused with UNKNOWN_AUTHORITY"),
        ("NO_ROLE", "refused with NO_ROLE"),
        ("WRONG_ROLE", "participant a, not a coordinator's"),
    ] {
        let bad = flawed(&ours, "coordinator/c1", code)?;
        copy("tls.crt", &bad, &own)?;
        copy("tls.key", &bad, &own)?;
        logs(&mut server, &["TLS_FILES", said]).await?;
        server.json(1, "status").await?.has("needs.0.code=TLS_FILES")?;
    }
    let expired = flawed(&ours, "coordinator/c1", "CERTIFICATE_EXPIRED")?;
    let roleless = flawed(&ours, "coordinator/c1", "NO_ROLE")?;
    let mut server = ours.coordinator(&roleless)?.start().await?;
    copy("tls.crt", &expired, &roleless)?;
    copy("tls.key", &expired, &roleless)?;
    logs(&mut server, &["TLS_FILES", "refused with CERTIFICATE_EXPIRED"]).await?;
    let mut server = ours.coordinator(&expired)?.start().await?;
    logs(&mut server, &["refuse this server with CERTIFICATE_EXPIRED"]).await
}

#[tokio::test]
async fn a_refused_server_and_its_client_both_say_why() -> Result<()> {
    let ours = Authority::new("ours", 99)?;
    let client = strict(&ours, "participant/b")?;
    for (code, cause, way) in [
        ("WRONG_HOST", "for the host", "--host"),
        ("CERTIFICATE_EXPIRED", "expired", "covenant pki renew"),
        ("CERTIFICATE_NOT_YET_VALID", "valid", "clock"),
        ("CERTIFICATE_REVOKED", "revoked", "covenant pki issue"),
        ("CERTIFICATE_INVALID", "usage", "serverAuth"),
        ("UNKNOWN_AUTHORITY", "does not trust", "ca.crt"),
        ("NOT_TLS", "clear text", "http://"),
    ] {
        let (launch, logged) = match code {
            "NOT_TLS" => (Launch::coordinator(&client.join("clear"))?, code),
            _ => (
                ours.coordinator(&flawed(&ours, "coordinator/c1", code)?)?,
                "CERTIFICATE_REJECTED",
            ),
        };
        let mut server = launch.start().await?;
        let transfer = covenant(format!(
            "{TRANSFER} --amount 1 --endpoint https://{}",
            launch.address()
        ));
        transfer.tls(&client).exits(5).await?.says(&[code, cause, way])?;
        logs(&mut server, &[logged, cause, way]).await?;
    }
    // A coordinator does not start with another role, so a ledger is at its address.
    let wrong = ours.issue("participant/a")?;
    ours.coordinator(&wrong)?
        .command()?
        .exits(2)
        .await?
        .says(&["pki issue coordinator"])?;
    let (nowhere, _held) = covenant_tests::server::free_port()?;
    let launch = Launch::ledger("a", &wrong.join("a"), &format!("https://{nowhere}"))?;
    let mut server = launch.tls(&wrong, &wrong).start().await?;
    let mut ledger = Launch::ledger("b", &client.join("b"), &server.url())?
        .tls(&client, &client)
        .spawn()?;
    logs(&mut ledger, &["WRONG_ROLE", "participant a", "address"]).await?;
    logs(&mut server, &["CERTIFICATE_REJECTED", "role", "address"]).await
}

/// One directory's certificate with another's key, which the product would refuse to load.
fn pair(certificate: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>> {
    let key =
        rustls::crypto::ring::sign::any_supported_type(&PrivateKeyDer::from_pem_file(key.join("tls.key"))?)?;
    let chain = vec![CertificateDer::from_pem_file(certificate.join("tls.crt"))?];
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

#[tokio::test]
async fn in_tls_12_and_13_a_certificate_counts_only_with_its_own_key() -> Result<()> {
    let ours = Authority::new("ours", 99)?;
    let (own, viewer) = (ours.issue("coordinator/c1")?, ours.issue("viewer/v")?);
    let mut server = ours.coordinator(&own)?.start().await?;
    #[allow(deprecated, reason = "the provider that the product uses")]
    let provider = || Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ours.issuer.der().clone())?;
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for key in [&viewer, &own] {
            let config =
                rustls::ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version])?;
            let config = config
                .with_root_certificates(roots.clone())
                .with_client_cert_resolver(pair(&viewer, key)?);
            let is_served = async {
                let tcp = TcpStream::connect(server.launch().metrics()?).await?;
                let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
                let (mut tls, mut head) = (connector.connect("127.0.0.1".try_into()?, tcp).await?, [0; 12]);
                tls.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
                tls.read_exact(&mut head).await?;
                anyhow::Ok(head.ends_with(b"200"))
            };
            assert_eq!(
                is_served.await.ok(),
                (*key == viewer).then_some(true),
                "{version:?}"
            );

            let config =
                rustls::ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version])?;
            let config = Arc::new(config.with_no_client_auth().with_cert_resolver(pair(&own, key)?));
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let link = link(&format!("https://{}", listener.local_addr()?), &viewer)?;
            let accept = async move {
                tokio_rustls::TlsAcceptor::from(config)
                    .accept(listener.accept().await?.0)
                    .await
                    .map(drop)
            };
            let (accepted, answer) = tokio::join!(accept, call(&link, STATUS, ()));
            assert_eq!(
                (accepted.is_ok(), code(answer) == "TLS_HANDSHAKE"),
                (*key == own, *key != own),
                "{version:?}"
            );
        }
    }
    logs(&mut server, &["TLS_HANDSHAKE", "key of their own certificate"]).await
}
