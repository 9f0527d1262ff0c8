//! Runs a journal on commands from stdin, for the power cuts in tests/soak/src/power.
//!
//! `append DIRECTORY` prints `LSN BYTES` for each recovered record, then its last LSN. A number appends a record of that size and
//! `checkpoint` begins one; both print an LSN. Record N and archive item N are filled with the byte N.
//!
//! `append DIRECTORY unchunked` stores each entry as one value, to show why the journal does not.

#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_journal::{
    Checkpoint, Force, HeadRef, Image, Journal, Key, MemoryImage, Options, Records, Space,
};

/// The size of a checkpoint's record and archive item: so small that sled frees even the segment before the last one.
const SUMMARY_BYTES: usize = 200;

const HEAD: HeadRef<'_> = HeadRef {
    kind: 1,
    xid: None,
    transaction_id: None,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(std::env::args_os().nth(1).ok_or("name a directory")?);
    let opened = Journal::open(&directory, Options::new("append"))?;
    if std::env::args().len() > 2 {
        drop(opened);
        return unchunked(&directory).await;
    }
    for replayed in opened.replay {
        let replayed = replayed?;
        let bytes = replayed.record.map_err(|corrupt| corrupt.why)?.payload.len();
        if let Some(lsns) = replayed.lsns {
            println!("{} {bytes}", lsns.start());
        }
    }
    println!("{}", opened.journal.durable_lsn());
    for line in std::io::stdin().lines() {
        match line?.parse() {
            Ok(bytes) => println!("{}", append(&opened.journal, bytes).await),
            Err(_) => println!("{}", begin_checkpoint(&opened.journal).await?),
        }
    }
    Ok(opened.journal.close()?)
}

/// Lets a journal in memory encode each entry, and forces its joined chunks into sled as the journal would.
async fn unchunked(directory: &Path) -> Result<(), Box<dyn Error>> {
    let db = sled::Config::new().path(directory).flush_every_ms(None).open()?;
    let image = Arc::new(MemoryImage::new());
    let journal = Journal::open_image(image.clone(), Options::new("append"))?.journal;
    println!("0");
    for line in std::io::stdin().lines() {
        let lsn = append(&journal, line?.parse()?).await;
        let chunks = image.scan(Space::Log, &Key::new(&lsn.to_be_bytes()).ok_or("no key")?);
        let (keys, values): (Vec<_>, Vec<_>) = chunks.collect::<Result<_, _>>()?;
        let mut batch = sled::Batch::default();
        batch.insert(
            [&[Space::Log as u8], keys[0].as_bytes()].concat(),
            values.concat(),
        );
        db.apply_batch(batch)?;
        db.flush()?;
        std::fs::File::open(directory.join("db"))?.sync_data()?;
        println!("{lsn}");
    }
    Ok(())
}

async fn append(journal: &Journal, bytes: usize) -> u64 {
    let mut records = Records::new();
    records.push(HEAD, Force::Now, &vec![journal.next_lsn() as u8; bytes]);
    let lsn = journal.append(&records);
    journal.wait_durable(lsn).await;
    lsn
}

async fn begin_checkpoint(journal: &Journal) -> Result<u64, Box<dyn Error>> {
    let mut status = journal.checkpoints();
    let ended = status.wait_for(|status| status.running.is_none()).await?;
    let first = ended.archive_end;
    drop(ended);
    let lsn = journal.durable_lsn();
    let mut records = Records::new();
    records.push(HEAD, Force::Now, &[lsn as u8; SUMMARY_BYTES]);
    journal.start_checkpoint(
        Checkpoint {
            lsn,
            records,
            archive: vec![vec![first as u8; SUMMARY_BYTES]],
            archive_drop_before: first,
        },
        Default::default(),
    )?;
    Ok(lsn)
}
