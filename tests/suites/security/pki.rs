//! `covenant pki`, with OpenSSL as a second opinion, and `covenant bench` over TLS.

use std::fs::read_to_string;

use covenant_net::{Credentials, Files, token_hash};
use covenant_tests::prelude::*;

const VERIFY: &str = "openssl verify -x509_strict -auth_level 3";

/// Runs shell lines in an empty directory. Each is `EXIT_CODE COMMAND`, then ` => TEXT` for each text in its output.
async fn play(script: &str) -> Result<()> {
    let home = scratch()?;
    for line in script.lines() {
        let (code, rest) = line.trim().split_once(' ').context("no exit code")?;
        let parts: Vec<_> = rest.split(" => ").collect();
        let command = shell(parts[0]).env("verify", VERIFY).dir(&home);
        let ran = command.exits(code.parse()?).await?;
        let output = ran.stdout + &ran.stderr;
        contains(&output, &parts[1..]).context(ran.line)?;
        ensure!(
            !output.contains("PRIVATE") && !output.contains("covenant_"),
            "a secret: {output}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn openssl_accepts_certificates_only_for_their_purpose_host_and_time() -> Result<()> {
    play(r#"0 umask 0; covenant pki init; covenant pki issue participant a --host a.test --also caller => --tls-dir
        0 umask 0; covenant pki issue caller 'b#%' --lifetime 9999d; covenant pki issue viewer v --token -o json => "kind": "token"
        0 cd pki; stat -c %a authority authority/* viewer-v */token */tls.key | xargs => 700 600 700 600 600 600
        1 grep -rFe "$(cat pki/*/token)" -e "$(sed -n 3p pki/part*/tls.key)" pki/authority pki/access
        0 openssl x509 -in pki/ca.crt -text -checkend $((3650 * 86400)) => CA:TRUE, pathlen:0 => P-256
        0 openssl x509 -in pki/part*/tls.crt -text -checkend $((89 * 86400)) => covenant://participant/a, URI:covenant://caller/a
        1 openssl x509 -in pki/part*/tls.crt -checkend $((90 * 86400 + 9)) => will expire
        0 cd pki/part*; $verify -CAfile ca.crt -purpose sslserver -verify_hostname a.test -verify_ip ::1 tls.crt
        0 cd pki/caller*; $verify -CAfile ca.crt -purpose sslclient -attime $(($(date +%s) - 240)) tls.crt
        2 cd pki/caller*; $verify -CAfile ca.crt -purpose sslserver tls.crt => purpose
        0 cd pki/caller*; [ "$(openssl x509 -in ca.crt -noout -enddate)" = "$(openssl x509 -in tls.crt -noout -enddate)" ]"#).await
}

#[tokio::test]
async fn revoking_covers_all_that_was_issued_and_renewing_revives_nothing() -> Result<()> {
    play(r#"0 covenant pki init; for more in 'viewer v' 'monitor v --also viewer --token' 'caller v --also viewer'; do covenant pki issue $more; done
        0 covenant pki issue viewer w --token; cp -r pki old; covenant pki renew viewer v; printf 'revoked AB:CD\r\noops' >> pki/access
        0 [ $(grep -c '^token .* viewer v ' pki/viewer-w/access) = 2 ]
        0 covenant pki revoke viewer v; covenant pki renew; cat pki/viewer-w/access => revoked AB:CD => viewer w => access: line
        0 for f in */*-v/tls.crt; do grep -i "^revoked $(openssl x509 -in $f -noout -serial | cut -d= -f2) " pki/viewer-w/access; done
        1 grep '^token .* viewer v ' pki/access pki/*/access
        6 covenant pki renew viewer v => was revoked
        0 covenant pki issue monitor v; [ ! -e pki/monitor-v/token ]; [ $(grep -c ^revoked pki/access) = 5 ]"#).await
}

#[tokio::test]
async fn an_expired_token_is_renewed_only_by_its_name() -> Result<()> {
    play("0 covenant pki init; covenant pki issue operator guest --token --lifetime 1s; cp pki/operator-guest/token old
        0 until covenant pki list | grep 'guest.*expired'; do sleep 0.2; done
        0 covenant pki renew; cmp old pki/operator-guest/token
        1 covenant pki renew operator guest; cmp old pki/operator-guest/token => differ").await
}

#[tokio::test]
async fn a_rotation_finishes_only_when_nothing_needs_the_old_authority() -> Result<()> {
    play("0 covenant pki init; for name in a b c d; do covenant pki issue caller $name & done; wait; cp -r pki old
        0 covenant pki init; cmp pki/ca.crt old/ca.crt
        0 covenant pki rotate; cp pki/caller-a/ca.crt both; covenant pki rotate => already under way
        6 covenant pki rotate --finish => caller a => caller b => caller c => caller d
        6 covenant pki renew caller a; covenant pki revoke caller c; covenant pki revoke caller d; covenant pki rotate --finish => by caller b:
        0 covenant pki renew; $verify -CAfile both */*/tls.crt => rotate --finish
        0 covenant pki rotate --finish; $verify -CAfile pki/caller-a/ca.crt pki/caller-b/tls.crt
        2 $verify -CAfile pki/caller-a/ca.crt old/caller-b/tls.crt => issuer").await
}

#[tokio::test]
async fn mistakes_are_refused_with_the_way_out() -> Result<()> {
    play(
        r#"3 covenant pki -o json list => covenant pki init => "code": "PKI"
        6 touch ca.crt; covenant pki init --dir . => empty --dir
        2 covenant pki init; covenant pki issue caller ../a => without space and slash
        2 covenant pki issue caller a --host a.test:7400 => without scheme, port
        2 covenant pki issue caller a --host 0.0.0.0 => that clients connect to
        2 covenant pki issue caller a --host a.test --token => leave out
        2 covenant pki issue caller a --lifetime 0d => above 0
        3 covenant pki revoke caller a => nothing was issued
        2 covenant pki issue caller a --lifetime 99999999999d => 7d
        2 covenant pki issue database orders => caller NAME --database
        2 covenant pki issue viewer a --database orders => --also caller
        2 covenant pki issue caller a --database a/b => without space and slash
        2 covenant pki issue caller a --database $(seq -s, 65) => at most 64
        0 covenant pki issue caller d --database stock,orders; covenant pki issue caller d --database orders => add --database stock
        2 covenant pki issue coordinator c --token => needs a certificate
        6 covenant pki issue viewer t --token; covenant pki issue viewer t => valid token
        6 covenant pki issue caller a --host a.test --also viewer; covenant pki issue caller a --token => valid certificate
        0 covenant pki issue caller a => a.test => --also viewer
        6 mkdir pki/caller-a/.access.new; covenant pki revoke viewer t => took effect => caller-a/access
        0 covenant pki revoke caller a || grep ^revoked pki/viewer-t/access
        6 truncate -s 99 pki/authority/*; covenant pki init => corrupt => backup"#,
    )
    .await
}

#[tokio::test]
async fn the_next_command_completes_one_that_was_killed_at_any_rename() -> Result<()> {
    let issued = "covenant pki init; covenant pki issue caller b --token; covenant pki issue caller a";
    let rotating = format!("{issued}; covenant pki rotate");
    for (before, killed, after) in [(":", "init", issued), (&rotating, "renew", "covenant pki list")] {
        for rename in 1.. {
            let home = scratch()?;
            let strace = format!("strace -e trace=/^rename -e inject=/^rename:signal=KILL:when={rename}");
            let ran = shell(format!("{before}; {strace} covenant pki {killed}"))
                .dir(&home)
                .await?;
            if !ran.stderr.contains("killed by SIGKILL") {
                ensure!(rename > 3 && ran.code == Some(0), "{ran}");
                break;
            }
            shell(format!("{after}; {VERIFY} -CAfile pki/ca.crt pki/*/tls.crt"))
                .dir(&home)
                .output()?;
            let own = home.path().join("pki/caller-a");
            let held = Credentials::load(&Files::in_dir(&own))?
                .certificate()
                .context("no certificate")?;
            let hash = token_hash(read_to_string(own.join("../caller-b/token"))?.trim());
            contains(&read_to_string(own.join("access"))?, &[&hash])?;
            let list = covenant("pki list").dir(&home).json(0).await?;
            for serial in [&held.serial, &hash[..12]] {
                list.row("credentials", &format!("state=valid serial={serial:?}"))?;
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_shell_lines_in_the_help_admit_a_token_and_revoke_a_certificate() -> Result<()> {
    let cluster = Plan::new()?.with_tls()?.start().await?;
    let (lost, server) = (
        cluster.pki().issue("viewer lost")?,
        cluster.pki().of("coordinator c1"),
    );
    let lines = "cp tls.crt lost.crt; covenant pki --help | tail -3 | sh -e; mv token ..; cp access";
    shell(format!("{lines} '{}'", server.display()))
        .dir(&lost)
        .output()?
        .exits(0)?;
    wait_until("the revocation", WAIT_LIMIT, async || {
        cluster
            .covenant("tx list")
            .tls(&lost)
            .await?
            .says(&["CERTIFICATE_REVOKED"])
    })
    .await?;
    cluster.covenant("tx list").tls(&cluster.pki().0).exits(0).await?;
    Ok(())
}
