//! The coordinator knows when the last site backup was complete, and when the next one is due.

use super::*;

const LAST: &str = "covenant_site_backup_timestamp_seconds";
const DUE: &str = "covenant_site_backup_due_timestamp_seconds";

/// The time of the last backup, and the hours from then until the next is due.
async fn reported(site: &Databases) -> Result<(Option<f64>, Option<f64>)> {
    let samples = site.coordinator.samples().await?;
    let [last, due] = [LAST, DUE].map(|name| samples.value(name).ok());
    Ok((
        last,
        due.zip(last).map(|(due, last)| ((due - last) / 3_600.0).round()),
    ))
}

#[tokio::test]
async fn only_a_complete_backup_moves_the_time_and_a_restart_keeps_it() -> Result<()> {
    let watched = |launch: Launch| launch.checkpoint_after(20).watched().unwrap();
    let setup = Setup {
        mysql: &["log-bin=bin", "binlog-format=ROW", "server-id=1"],
        coordinator: Some(&watched),
        ..Setup::default()
    };
    let (mut site, folder) = (bank(setup).await?, scratch()?);
    let back_up = |site: &Databases, name: &str| backup(site, &folder.path().join(name));
    assert_eq!(reported(&site).await?, (None, None));
    back_up(&site, "first").exits(0).await?;
    let first = reported(&site).await?;
    assert_eq!(first.1, Some(36.0));

    stand_in(folder.path(), "mariadb-dump", r#"$REAL "$@"; exit 2"#)?;
    back_up(&site, "failed")
        .env("MYSQL_BINDIR", folder.path())
        .exits(6)
        .await?;
    back_up(&site, "point").arg("--no-dumps").exits(0).await?;
    site.coordinator.kill_and_restart().await?;
    assert_eq!(reported(&site).await?, first);

    // A checkpoint replaces the record.
    site.wait_joined().await?;
    let covenant = library(site.client(), site.both())?;
    for number in 0..40 {
        transfer(&covenant, &format!("t{number}"), 0).await?;
    }
    site.coordinator.kill_and_restart().await?;
    ensure!(site.coordinator.ready().number("replayed")? < 40.0);
    assert_eq!(reported(&site).await?, first);

    site.wait_joined().await?;
    for (name, flags, hours) in [
        ("weekly", "--next-within 8d", Some(192.0)),
        ("by-hand", "", Some(192.0)),
        ("last", "--next-within off", None),
    ] {
        back_up(&site, name).words(flags).exits(0).await?;
        let (last, due) = reported(&site).await?;
        ensure!(last > first.0 && due == hours, "{name}: {last:?}, {due:?}");
    }
    Ok(())
}
