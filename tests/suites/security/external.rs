//! TLS to a real PostgreSQL and to a trace collector, with certificates from OpenSSL.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use covenant_postgres_login::Connector;
use covenant_tests::collector::{Collector, caller};
use covenant_tests::postgres::{Postgres, SETTINGS};
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};

/// `own` is self-signed, with its host in the common name. `old` has no extensions, so X.509 version 1 before OpenSSL 3.2.
fn make_certificates(directory: &Path) -> Result<()> {
    let script = r"set -e
        new() { n=$1; shift; openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $n.key -out $n.crt $@; }
        new ca -x509 -subj /CN=ca
        new own -x509 -subj /CN=localhost
        signed='-CA ca.crt -CAkey ca.key'
        new server -x509 $signed -subj /CN=localhost -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
        new old -subj /CN=postgres; mv old.crt old.csr; openssl x509 -req $signed -in old.csr -out old.crt
        (printf '\357\273\277'; sed 's/$/\r/' ca.crt) > 'my ca.crt'";
    shell(script).dir(directory).output().map(drop)
}

/// The server's certificate, the end of the address (`~` is the directory of the files), and the result.
const CASES: &str = "
server | 127.0.0.1/both | ssl=true
server | 127.0.0.1/both?sslmode=disable | ssl=false
server | 127.0.0.1/both?sslmode=allow | ssl=false
server | 127.0.0.1/both?sslrootcert=~/own.crt | ssl=false
server | 127.0.0.1/clear | ssl=false
server | 127.0.0.1/clear?sslmode=require | pg_hba.conf
server | 127.0.0.1/both?sslmode=require&sslrootcert=~/own.crt | UnknownIssuer
server | 127.0.0.1/both?sslmode=require&sslrootcert=~/none | check the path
server | 127.0.0.1/both?sslrootcert=system | UnknownIssuer
server | 127.0.0.1/both?sslmode=require&sslrootcert=system | one of: verify-full
server | 127.0.0.1/both?sslmode=verify-full&channel_binding=require&sslrootcert=~/my%20ca.crt | ssl=true
server | localhost/both?sslmode=verify-full&sslrootcert=~/ca.crt | not valid for name
server | localhost/both?sslmode=verify-ca&sslrootcert=~/ca.crt | ssl=true
server | 127.0.0.1/mutual | give the user's sslcert
server | 127.0.0.1/mutual?sslmode=allow&sslcert=~/old.crt&sslkey=~/old.key | ssl=true
server | 127.0.0.1/mutual?sslcert=~/own.crt&sslkey=~/old.key | not a usable key
own | localhost/both?sslmode=verify-full&sslrootcert=~/own.crt | ssl=true
own | 127.0.0.1/both?sslmode=verify-full&sslrootcert=~/own.crt | not valid for name
old | 127.0.0.1/both?sslmode=require | ssl=true
none | 127.0.0.1/both | ssl=false
none | 127.0.0.1/both?sslmode=require | set ssl = on";

async fn outcome(connector: &Connector) -> Result<String> {
    let query = "SELECT 'ssl=' || ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    Ok(connector.connect().await?.query_one(query, &[]).await?.get(0))
}

#[tokio::test]
async fn postgresql_is_reached_as_libpq_would() -> Result<()> {
    let (mut postgres, (address, _reserved)) = (Postgres::new(SETTINGS)?, free_port()?);
    let (data, port) = (postgres.server.data().to_owned(), address.port());
    for name in ["\"both\"", "clear", "mutual"] {
        postgres.database(name).await?;
    }
    let socket = Connector::new(&(postgres.server.url("both") + "&sslmode=require"))?;
    let admin = socket.connect().await?;
    admin
        .batch_execute(
            "SET password_encryption = 'scram-sha-256'; ALTER ROLE postgres PASSWORD 'p?sslmode=x'",
        )
        .await?;
    make_certificates(&data)?;
    shell(format!("chown {} *.key *.crt", data.metadata()?.uid()))
        .dir(&data)
        .output()?;
    let rules = "local all all trust\nhost both all all md5\nhostnossl clear all all trust\nhostssl mutual all all cert\n";
    std::fs::write(data.join("pg_hba.conf"), rules)?;
    let mut restart = |name: &str| {
        let tls = format!(
            "ssl={} ssl_ca_file=ca.crt ssl_cert_file={name}.crt ssl_key_file={name}.key",
            name != "none"
        );
        let all = format!("{tls} listen_addresses=127.0.0.1 port={port} max_prepared_transactions=200");
        postgres.server.stop();
        postgres.server.start_with(&Vec::from_iter(all.split(' ')))
    };
    let url = |end: &str| {
        let end = end
            .replacen('/', &format!(":{port}/"), 1)
            .replace('~', &data.to_string_lossy());
        format!("postgresql://postgres:p?sslmode=x@{end}")
    };
    let mut running = "";
    for case in CASES
        .trim()
        .lines()
        .rev()
        .map(|line| Vec::from_iter(line.split(" | ")))
    {
        if std::mem::replace(&mut running, case[0]) != case[0] {
            restart(running)?;
        }
        let result = async { outcome(&Connector::new(&url(case[1]))?).await }.await;
        contains(&result.unwrap_or_else(|error| error.to_string()), &[case[2]]).context(case[1])?;
    }

    let root = data.join("my ca.crt");
    let login = format!("hostaddr=127.0.0.1 port={port} user=postgres password='p?sslmode=x' dbname=both");
    let connector = Connector::new(&format!(
        "sslrootcert = '{}' {login} sslmode=verify-full",
        root.display()
    ))?;
    ensure!(outcome(&connector).await? == "ssl=true");
    std::fs::copy(data.join("own.crt"), root)?;
    ensure!(
        outcome(&connector).await.is_err(),
        "the file is read for each connection"
    );

    let url = url("127.0.0.1/mutual?sslcert=~/old.crt&sslkey=~/old.key");
    a_ledger_follows_the_variables(&url, &data).await
}

async fn a_ledger_follows_the_variables(url: &str, data: &Path) -> Result<()> {
    let mut plan = Plan::new()?;
    let ledger = plan
        .ledger_a
        .in_database(url)
        .variable("PGSSLMODE", "verify-full");
    ledger
        .command()?
        .env("HOME", data)
        .exits(2)
        .await?
        .says(&["give sslrootcert"])?;
    plan.ledger_a = ledger.variable("PGSSLROOTCERT", data.join("ca.crt").display());
    plan.start()
        .await?
        .commits(&Transfer::new("T", 1))
        .await
        .map(drop)
}

/// Puts mutual TLS before a collector, and returns the new URL.
#[allow(deprecated, reason = "there is only one provider")]
async fn behind_tls(collector: &Collector, files: &Path) -> Result<String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(files.join("ca.crt"))?)?;
    let clients = rustls::server::WebPkiClientVerifier::builder(roots.into()).build()?;
    let chain = vec![CertificateDer::from_pem_file(files.join("server.crt"))?];
    let config = rustls::ServerConfig::builder().with_client_cert_verifier(clients);
    let config = config.with_single_cert(chain, PrivateKeyDer::from_pem_file(files.join("server.key"))?)?;
    let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("https://{}", listener.local_addr()?);
    let inner: std::net::SocketAddr = collector.url().replace("http://", "").parse()?;
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let outer = acceptor.accept(socket);
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut outer.await?, &mut TcpStream::connect(inner).await?).await
            });
        }
    });
    Ok(url)
}

#[tokio::test]
async fn spans_go_only_to_a_trusted_collector_and_without_our_token() -> Result<()> {
    let (files, collector, mut plan) = (scratch()?, Collector::start().await?, Plan::new()?);
    make_certificates(files.path())?;
    let url = behind_tls(&collector, files.path()).await?;
    let file = |name| files.path().join(name).display().to_string();
    for (who, variable, authority) in [
        (Who::Coordinator, "OTEL_EXPORTER_OTLP_CERTIFICATE", "ca.crt"),
        (Who::LedgerA, "SSL_CERT_FILE", "ca.crt"),
        (Who::LedgerB, "SSL_CERT_FILE", "own.crt"),
    ] {
        plan = plan.with(who, |launch| {
            launch
                .variable("OTEL_EXPORTER_OTLP_ENDPOINT", &url)
                .variable("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", file("server.crt"))
                .variable("OTEL_EXPORTER_OTLP_CLIENT_KEY", file("server.key"))
                .variable("COVENANT_TOKEN", "only-for-covenant")
                .variable(variable, file(authority))
        });
    }
    let (cluster, mut transaction) = (plan.start().await?, Transfer::new("T", 1).transaction());
    transaction.trace = Some(caller(&"1".repeat(32), &"2".repeat(16), true));
    cluster.send(transaction).await??;
    cluster
        .ledger_b
        .says(&["UnknownIssuer", "OTEL_EXPORTER_OTLP_CERTIFICATE"])
        .await?;
    let senders = ["service: \"covenant\"", "service: \"ledger-a\""];
    eventually(async || contains(&format!("{:?}", collector.seen()), &senders)).await?;
    ensure!(!collector.state().headers.contains_key("authorization"));
    Ok(())
}
