//! The conformance suite for the journal's `Image`, on the disk, in memory and on etcd.

use std::collections::BTreeMap;
use std::sync::Arc;

use covenant_cluster::{About, Member, Replica, Settings};
use covenant_journal::limits::{CHUNK_BYTES, KEY_BYTES_MAX};
use covenant_journal::{Batch, Image, Key, MemoryImage, NEWEST_FORMAT, Options, Space, open_store};
use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::store::Store;

type Values = BTreeMap<(Space, Key), Vec<u8>>;

/// The shortest and the longest keys, and some that are prefixes of others.
fn keys() -> [Key; 6] {
    [&[][..], &[0], &[0, 0], &[1], &[0xff], &[0xff; KEY_BYTES_MAX]]
        .map(|bytes| Key::new(bytes).expect("short"))
}

/// Applies a batch that changes each key of each space twice, with deletes and the smallest and largest values.
fn change(image: &dyn Image, values: &mut Values, round: u8) -> Result<()> {
    let (mut batch, bytes) = (Batch::new(), [round; CHUNK_BYTES]);
    let places = Space::ALL.map(|space| keys().map(|key| (space, key))).concat();
    for (at, (space, key)) in places.repeat(2).into_iter().enumerate() {
        if let Some(&length) = [0, 1, CHUNK_BYTES].get((at + usize::from(round)) % 5) {
            batch.put(space, key, &bytes[..length]);
            values.insert((space, key), bytes[..length].to_vec());
        } else {
            batch.delete(space, key);
            values.remove(&(space, key));
        }
    }
    Ok(image.apply(&batch)?)
}

fn holds(image: &dyn Image, values: &Values) -> Result<()> {
    for space in Space::ALL {
        let all = values.iter().filter(|((of, _), _)| *of == space);
        let all = all.map(|((_, key), value)| (*key, value.clone()));
        for key in keys() {
            ensure!(
                image.get(space, &key)?.as_ref() == values.get(&(space, key)),
                "{space:?} {key:?}"
            );
            let up = all.clone().filter(|one| one.0 >= key);
            ensure!(
                image.scan(space, &key).map(Result::unwrap).eq(up),
                "up from {key:?}"
            );
            let down = all.clone().rev().filter(|one| one.0 <= key);
            ensure!(
                image.scan_back(space, &key).map(Result::unwrap).eq(down),
                "down from {key:?}"
            );
        }
    }
    Ok(image.verify()?)
}

/// Each call of `open` gives what the next start would find. Keeping a format is optional.
fn conforms(keeps_format: bool, mut open: impl FnMut() -> Result<Arc<dyn Image>>) -> Result<()> {
    let mut values = Values::new();
    // Thirty batches are more than etcd takes in one request.
    for batches in [0, 1, 30] {
        let image = open()?;
        holds(&*image, &values)?;
        (0..batches).try_for_each(|round| change(&*image, &mut values, round))?;
        image.apply(&Batch::new())?;
        image.raise_format(if batches == 1 { NEWEST_FORMAT } else { 1 })?;
        image.flush()?;
        image.sync()?;
        holds(&*image, &values)?;
    }
    let (image, mut prefixes) = (open()?, vec![values.clone()]);
    holds(&*image, &values)?;
    ensure!(!keeps_format || image.format() == NEWEST_FORMAT);
    for round in 30..40 {
        change(&*image, &mut values, round)?;
        prefixes.push(values.clone());
    }
    drop(image);
    let image = open()?;
    ensure!(
        prefixes.iter().any(|values| holds(&*image, values).is_ok()),
        "a batch that was not synced is torn"
    );
    Ok(())
}

#[test]
fn the_disk_conforms() -> Result<()> {
    let directory = scratch()?;
    conforms(true, || Ok(open_store(directory.path(), &Options::new("test"))?))
}

#[test]
fn memory_conforms() -> Result<()> {
    let mut image = MemoryImage::new();
    conforms(false, || {
        image = image.crash(3);
        Ok(Arc::new(image.clone()))
    })
}

#[tokio::test]
async fn etcd_conforms() -> Result<()> {
    store_conforms(Store::Etcd(Etcd::start(1, "").await?)).await
}

#[tokio::test]
async fn postgres_conforms() -> Result<()> {
    store_conforms(Store::postgres().await?).await
}

/// Each start is another member with an empty disk, so all that it finds comes from the store.
async fn store_conforms(store: Store) -> Result<()> {
    let (mut settings, mut directories) = (Settings::default(), Vec::new());
    (settings.url, settings.lease_ms) = (store.url(), super::take_over::LONG_LEASE_MS);
    settings.create = true;
    let open = move || -> Result<Arc<dyn Image>> {
        if !directories.is_empty() {
            store.end_lease()?;
        }
        let (listen, directory) = (covenant_tests::server::free_port()?.0, scratch()?);
        let about = About {
            name: "c".into(),
            listen,
            credentials: Default::default(),
        };
        let member = Member::new(&settings, about, || {
            Replica::open(directory.path(), &Options::new("test"))
        })?;
        directories.push(directory);
        Ok(member.stand_by(&mut ())?.context("it has left")?)
    };
    tokio::task::spawn_blocking(|| conforms(true, open)).await?
}
