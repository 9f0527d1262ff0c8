//! Credential files are read as people save them, replaced while a server runs, and watched for expiry.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use covenant_tests::prelude::*;
use covenant_tests::tls::link;

use super::common::*;

const FILES: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];
const UNUSABLE: &str = "covenant_tls_files_unusable";

fn expiry(whose: &str) -> String {
    format!("covenant_certificate_expiry_timestamp_seconds{{certificate=\"{whose}\"}}")
}

#[tokio::test]
async fn a_symlink_swap_counts_and_half_replaced_files_leave_the_old_ones_in_force() -> Result<()> {
    let (authority, mount) = (Authority::new("ours", 99)?, scratch()?);
    let mount = mount.path();
    // As Kubernetes updates a mounted secret.
    let swap = |to: &Path| {
        symlink(to, mount.join("..next"))
            .and_then(|()| fs::rename(mount.join("..next"), mount.join("..data")))
    };
    swap(&authority.issue("coordinator/c1")?)?;
    for file in FILES {
        symlink(format!("..data/{file}"), mount.join(file))?;
    }
    let server = authority.coordinator(mount)?.start().await?;
    let ends = from_now(50 * DAY);
    swap(&authority.issue_with("coordinator/c1", |it| it.not_after = ends)?)?;
    measures(&server, &expiry("own"), ends.unix_timestamp() as f64).await?;

    // Only this certificate is valid for `localhost`, which shows which one the server presents.
    let localhost = rcgen::SanType::DnsName("localhost".try_into()?);
    let next = authority.issue_with("coordinator/c1", |it| {
        it.subject_alt_names.push(localhost.clone())
    })?;
    let (url, viewer) = (
        server.url().replace("127.0.0.1", "localhost"),
        authority.issue("viewer/v")?,
    );
    let by_name = || covenant("status --endpoint").arg(&url).tls(&viewer);
    copy("tls.crt", &next, mount)?;
    measures(&server, UNUSABLE, 1.0).await?;
    server.json(1, "status").await?.has("needs.0.code=TLS_FILES")?;
    server.says(&["TLS_FILES", "tls.key"]).await?;
    by_name().exits(5).await?;
    copy("tls.key", &next, mount)?;
    measures(&server, UNUSABLE, 0.0).await?;
    by_name().exits(0).await.map(drop)
}

#[tokio::test]
async fn a_command_that_starts_between_a_new_certificate_and_its_key_waits_for_the_key() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let own = authority.issue("coordinator/c1")?;
    let server = authority.coordinator(&own)?.start().await?;
    let (old, client) = (authority.issue("viewer/v")?, authority.issue("viewer/v")?);
    let prepare = "mv tls.key new.key; mkfifo tls.key";
    shell(prepare).dir(&client).exits(0).await?;
    // Opening a pipe waits for its reader, so exactly the first read gets the old key.
    let renew = format!("exec >tls.key; mv new.key tls.key; cat {old:?}/tls.key");
    let list = server.covenant("tx list").tls(&client);
    tokio::try_join!(shell(renew).dir(&client).exits(0), list.exits(0)).map(drop)
}

#[tokio::test]
async fn a_client_takes_up_a_new_role_and_a_damaged_access_file_lets_nobody_back_in() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let (own, client) = (authority.issue("coordinator/c1")?, authority.issue("caller/v")?);
    let (config, moved) = (own.join("toml"), own.join("moved"));
    fs::write(&config, "")?;
    fs::write(&moved, "")?;
    let launch = authority.coordinator(&own)?;
    let mut server = launch.argument("--config").argument(&config).start().await?;
    server.says(&["no access file"]).await?;
    let link = link(&server.url(), &client)?;
    let gets = async |expected| {
        eventually(async || contains(&code(call(&link, STATUS, ()).await), &[expected])).await
    };
    gets("WRONG_ROLE").await?;
    let viewer = authority.issue_with("viewer/v", |it| it.serial_number = Some(7.into()))?;
    FILES.iter().try_for_each(|file| copy(file, &viewer, &client))?;
    gets("Ok").await?;
    fs::write(own.join("access"), "a typing error\nrevoked 7")?;
    gets("CERTIFICATE_REVOKED").await?;
    fs::remove_file(own.join("access"))?;
    server.says(&["No such file"]).await?;
    fs::write(own.join("access"), "")?;
    measures(&server, UNUSABLE, 0.0).await?;
    fs::write(&config, format!("access_file = {moved:?}"))?;
    covenant_tests::process::signal(server.process().id(), rustix::process::Signal::HUP)?;
    server.says(&["reloaded the TLS"]).await?;
    server.covenant("status").tls(&client).exits(5).await?;
    assert!(!server.process().tail().contains("retention was not changed"));
    Ok(())
}

#[tokio::test]
async fn status_and_metrics_warn_two_weeks_before_a_certificate_expires() -> Result<()> {
    for soon in ["own", "authority", "peer", "none"] {
        let days = |whose| if whose == soon { 13 } else { 15 };
        let authority = Authority::new("ours", days("authority"))?;
        let issue =
            |identity, whose| authority.issue_with(identity, |it| it.not_after = from_now(days(whose) * DAY));
        let server = authority
            .coordinator(&issue("coordinator/c1", "own")?)?
            .start()
            .await?;
        let peer = link(&server.url(), &issue("viewer/v", "peer")?)?;
        call(&peer, STATUS, ()).await?;
        match soon {
            "none" => server.json(0, "status").await?.has("needs=[]")?,
            _ => server
                .json(1, "status")
                .await?
                .has("needs.0.code=CERTIFICATE_EXPIRING")?,
        }
        let samples = server.samples().await?;
        for whose in ["own", "authority", "peer"] {
            let left = samples.value(&expiry(whose))? as i64 - from_now(0).unix_timestamp();
            assert_eq!(
                (left + DAY / 2) / DAY,
                days(whose),
                "{whose}, when {soon} expires soon"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn files_work_however_they_were_saved_or_the_start_names_the_cause() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let (own, secret) = (authority.issue("coordinator/c1")?, "0123456789abcdef".repeat(3));
    let access = format!(
        "# ours\ntoken {} viewer v 2999-01-01T00:00:00Z\n",
        covenant_net::token_hash(&secret)
    );
    fs::write(own.join("access"), &access)?;
    let server = authority.coordinator(&own)?.start().await?;
    let ways: [fn(&str) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("\n{text}").replace('\n', " \n\n    ").into(),
        |text| text.trim().into(),
    ];
    for (number, save) in ways.iter().enumerate() {
        let client = authority.issue("viewer/v")?;
        fs::write(client.join("access"), save(&access))?;
        fs::write(client.join("token"), save(&format!("{secret}\n")))?;
        for file in FILES.map(|file| client.join(file)) {
            fs::write(&file, save(&fs::read_to_string(&file)?))?;
        }
        server
            .covenant("status")
            .tls(&client)
            .exits(0)
            .await
            .context(number)?;
    }
    let key = fs::read_to_string(own.join("tls.key"))?;
    for (file, bytes, cause) in [
        ("ca.crt", &b""[..], "PEM"),
        ("ca.crt", &authority.issuer.der()[..], "PEM"),
        ("tls.crt", key.as_bytes(), "certificate"),
        ("tls.key", key.as_bytes(), "tls.crt"),
        (
            "tls.key",
            key.replace("PRIVATE", "ENCRYPTED PRIVATE").as_bytes(),
            "passphrase",
        ),
        (
            "access",
            &Vec::from_iter(access.encode_utf16().flat_map(u16::to_le_bytes)),
            "UTF-16",
        ),
        ("access", access.replace("viewer", "reader").as_bytes(), "line 2"),
        ("access", format!("{secret}\n").as_bytes(), "line 1"),
        (
            "access",
            b"#revoked 6\nrevoked 7 # lostrevoked 8",
            "line 2: a revocation is joined",
        ),
        ("token", format!("TOKEN='{secret}'").as_bytes(), "without quotes"),
    ] {
        let own = authority.issue("coordinator/c1")?;
        fs::write(own.join(file), bytes)?;
        let refused = authority
            .coordinator(&own)?
            .command()?
            .timeout(WAIT_LIMIT)
            .exits(2)
            .await?;
        refused.says(&["TLS_FILES", file, cause])?;
        assert!(!refused.stderr.contains(&secret) && !refused.stderr.contains(&key[40..80]));
    }
    Ok(())
}

#[tokio::test]
async fn a_revocation_that_is_appended_to_a_comment_is_in_force_and_reported() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let own = authority.issue("coordinator/c1")?;
    let prose = "# revoked 10\n#revoked 11\n# vera's key was revoked 2026-01-05\n# we revoked 12 of them\n";
    fs::write(own.join("access"), prose)?;
    let server = authority.coordinator(&own)?.start().await?;
    let comments = [
        "# leavers ",
        "# leavers:",
        "#####",
        "# a\u{a0}",
        "revoked 7 # ",
        "revoked 7",
    ];
    for (serial, comment) in (0x10_u64..).zip(comments) {
        let viewer = authority.issue_with("viewer/v", |it| it.serial_number = Some(serial.into()))?;
        let list = || server.covenant("tx list").tls(&viewer);
        list().exits(0).await?;
        fs::write(
            own.join("access"),
            format!("{prose}{comment}revoked {serial:x}\n"),
        )?;
        eventually(async || list().await?.says(&["CERTIFICATE_REVOKED"]))
            .await
            .context(comment)?;
        server
            .exits(1, "status")
            .await?
            .prints(&["line 5: a revocation is joined"])?;
    }
    Ok(())
}
