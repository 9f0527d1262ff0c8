//! Snapshots under load, kills and takeovers. The variable `SNAPSHOTS` says how many.

use covenant_tests::etcd::{Etcd, complete};

use super::*;

/// The most snapshots between two kills. Each of the three servers is killed at least once.
const MAX_BETWEEN_KILLS: u64 = 40;

#[tokio::test(flavor = "multi_thread")]
async fn no_snapshot_has_a_wrong_sum_under_kills_and_takeovers_but_plain_queries_do() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let on_etcd = |launch: Launch| {
        let launch = launch
            .variable("COVENANT_CLUSTER__URL", etcd.url())
            .variable("COVENANT_CLUSTER__CREATE", true);
        launch.variable("COVENANT_CLUSTER__LEASE_MS", 3_000)
    };
    let mut databases = bank(Setup {
        coordinator: Some(&on_etcd),
        ..Setup::default()
    })
    .await?;
    let mut second = databases.coordinator.launch().sibling("c2")?.start().await?;
    let client = Client::new(&format!("{},{}", databases.coordinator.url(), second.url()))?;
    let both = [&databases.orders, &databases.stock];
    let load = Load::start(&library(&client, both)?).await?;
    let (mut taken, mut refused, mut was_torn) = (0, 0, false);
    let snapshots = tier::number("SNAPSHOTS", 24)?;
    let between_kills = (snapshots / 3).clamp(1, MAX_BETWEEN_KILLS);
    let kills = snapshots.div_ceil(between_kills);
    for kill in 0..kills as usize {
        let owner = complete(&[databases.coordinator.launch(), second.launch()]).await?;
        load.advances().await?;
        let (half_done, strike_now) = tokio::sync::oneshot::channel();
        let strike = async {
            strike_now.await?;
            // This moves the kill through the steps of the next hold.
            tokio::time::sleep(Duration::from_millis((20 + 7 * kill as u64) % 60)).await;
            match both.get(kill % 3) {
                Some(database) => database.kill().await.and(database.start().await),
                None => [&mut databases.coordinator, &mut second][owner].kill(),
            }
        };
        let read = async {
            let mut half_done = Some(half_done);
            for number in 0..between_kills {
                half_done
                    .take_if(|_| number == between_kills / 2)
                    .map(|one| one.send(()));
                let answered = load.committed();
                let take = async || sums(&client, both).await.inspect_err(|_| refused += 1);
                let [paid, got] = wait_until("a snapshot", 3 * WAIT_LIMIT, take).await?;
                ensure!(
                    paid + got == 0 && got >= answered,
                    "{paid} and {got}, after {answered} commits"
                );
                taken += 1;
                // One wrong sum shows that the load can tear a plain read.
                was_torn = was_torn || plain_sum(both).await.is_ok_and(|sum| sum != 0);
            }
            Ok(())
        };
        tokio::try_join!(strike, read)?;
        if kill % 3 == 2 {
            [&mut databases.coordinator, &mut second][owner].restart().await?;
        }
    }
    let committed = load.committed();
    eprintln!("{taken} right snapshots, {refused} refusals, {kills} kills, {committed} transfers");
    eventually(async || {
        (was_torn || plain_sum(both).await? != 0)
            .then_some(())
            .context("no plain sum is wrong")
    })
    .await
}

async fn sums(client: &Client, both: [&Database; 2]) -> Result<[i64; 2]> {
    let mut sums = [0; 2];
    for (sum, mut reader) in sums.iter_mut().zip(snapshot(client, both).await?) {
        *sum = reader.query(SUM).await?.number().context("no sum")?;
    }
    Ok(sums)
}

/// Sends both queries at the same time, on open connections.
async fn plain_sum([orders, stock]: [&Database; 2]) -> Result<i64> {
    let (mut orders, mut stock) = tokio::try_join!(orders.session(), stock.session())?;
    let (paid, got) = tokio::try_join!(orders.value::<i64>(SUM), stock.value::<i64>(SUM))?;
    Ok(paid + got)
}
