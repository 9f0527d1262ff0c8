//! Company authorities that `openssl verify` accepts either work, or are refused for the true reason.

use std::path::Path;

use covenant_tests::prelude::*;

/// Makes a root, an intermediate, and credentials below them. `server` and `client` trust the root; `server-below` and
/// `client-below` trust only the intermediate.
const MAKE: &str = r"set -e
    P256='ec -pkeyopt ec_paramgen_curve:P-256'
    new() { n=$1; shift; openssl req -x509 -config /dev/null -nodes -keyout $n.key -out $n.crt -subj /CN=$n $@; }
    ca='-addext basicConstraints=critical,CA:TRUE'
    new root $ca -newkey ${KEY:-$P256} $ROOT
    new issuing $ca -newkey $P256 -CA root.crt -CAkey root.key $ISSUING
    for who in server:coordinator/c1 client:operator/admin; do
        n=${who%:*}
        new $n -newkey $P256 -CA issuing.crt -CAkey issuing.key -addext subjectAltName=IP:127.0.0.1,URI:covenant://${who#*:}
        openssl verify -CAfile root.crt -untrusted issuing.crt $n.crt
        mkdir $n; cat $n.crt issuing.crt >$n/tls.crt; cp $n.key $n/tls.key; cp root.crt $n/ca.crt
        cp -r $n $n-below; cp issuing.crt $n-below/ca.crt
    done";

/// The root's key, more options for the root, more for the intermediate, and the reason for the refusal.
const CASES: &str = "
    ec -pkeyopt ec_paramgen_curve:P-384 | | -sha384 |
    ed25519 | | |
    rsa:2048 | -sha1 | -sha512 |
    rsa:2048 | | -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest |
    | -addext nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0 | -addext extendedKeyUsage=serverAuth,clientAuth |
    ec -pkeyopt ec_paramgen_curve:P-521 | | -sha512 | CN=root has a P-521 key
    ec -pkeyopt ec_paramgen_curve:P-521 | | -sha256 | CN=root has a P-521 key
    ed448 | | | an Ed448 key
    rsa:1024 | | | an RSA key of 1024 bits
    rsa-pss | | | restricted to RSA-PSS
    rsa:2048 | | -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max | CN=issuing is signed with RSA-PSS with an unusual salt
    rsa:2048 | | -sha1 | CN=issuing is signed with SHA-1
    | | -sha512 | ECDSA and SHA-512
    | | -addext policyConstraints=critical,inhibitPolicyMapping:0 | the critical extension policyConstraints
    | -addext nameConstraints=permitted;URI:coordinator,permitted;URI:operator | | CN=root has name constraints on URIs";

fn make(key: &str, root: &str, issuing: &str) -> Result<tempfile::TempDir> {
    let directory = scratch()?;
    let script = shell(MAKE)
        .env("KEY", key)
        .env("ROOT", root)
        .env("ISSUING", issuing);
    script.dir(&directory).output()?;
    Ok(directory)
}

fn coordinator(files: &Path, server: &str, client: &str) -> Result<Launch> {
    let data = files.join(format!("data-{server}"));
    Ok(Launch::coordinator(&data)?.tls(&files.join(server), &files.join(client)))
}

#[tokio::test]
async fn an_authority_works_or_the_start_names_what_is_unsupported_and_a_way_out() -> Result<()> {
    for line in CASES.trim().lines() {
        let case = Vec::from_iter(line.split('|').map(str::trim));
        let (files, reason) = (make(case[0], case[1], case[2]).context(line)?, case[3]);
        let launch = coordinator(files.path(), "server", "client")?;
        if reason.is_empty() {
            launch.start().await?.exits(0, "status").await.context(line)?;
            continue;
        }
        let said = ["CERTIFICATE_UNSUPPORTED", reason];
        let refused = launch
            .command()?
            .timeout(WAIT_LIMIT)
            .exits(2)
            .await
            .context(line)?;
        refused.says(&said).context(line)?;
        let server = coordinator(files.path(), "server-below", "client-below")?
            .start()
            .await?;
        server.exits(0, "status").await.context(line)?;
        let client = server.covenant("status").tls(&files.path().join("client"));
        client.exits(5).await?.says(&said).context(line)?;
    }
    Ok(())
}

#[tokio::test]
async fn an_intermediate_that_is_only_for_servers_or_for_clients_is_named_as_the_cause() -> Result<()> {
    let said = ["CERTIFICATE_INVALID", "extended key usage", "each intermediate"];
    let files = make("", "", "-addext extendedKeyUsage=serverAuth")?;
    let server = coordinator(files.path(), "server", "client")?.start().await?;
    server.exits(5, "status").await?.says(&said)?;
    let files = make("", "", "-addext extendedKeyUsage=clientAuth")?;
    let server = coordinator(files.path(), "server", "client")?.start().await?;
    server.says(&said).await
}
