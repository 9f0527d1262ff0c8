//! Shared test helpers: a store on disk or in memory, and short ways to append and read back.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use covenant_journal::{
    Batch, Checkpoint, Envelope, Error, Force, HeadRef, Image, Journal, Key, MemoryImage, Opened, Options,
    Records, Replay, SledImage, Space, Stage, prepare,
};

/// Timeout for anything that must happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const ROLE: &str = "tester";

/// sled's default segment size, which the journal uses.
pub(crate) const SEGMENT_BYTES: usize = 512 * 1024;

/// A place on which journals are opened: a directory, or else an image in memory.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) memory: MemoryImage,
    pub(crate) path: PathBuf,
    directory: Option<tempfile::TempDir>,
}

impl Store {
    pub(crate) fn on_disk() -> Self {
        // The system's directory may be a tmpfs, which a journal refuses.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        Self {
            path: directory.path().join("data"),
            directory: Some(directory),
            ..Self::default()
        }
    }

    pub(crate) fn of(image: &MemoryImage) -> Self {
        Self {
            memory: image.clone(),
            ..Self::default()
        }
    }

    /// A copy of the directory, as a process that died now would leave it.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::on_disk();
        copy_directory(&self.path, &copy.path);
        copy
    }

    pub(crate) fn open_with(&self, options: Options) -> Result<Opened, Error> {
        match self.directory {
            Some(_) => Journal::open(&self.path, options),
            None => Journal::open_image(self.image(), options),
        }
    }

    pub(crate) fn open(&self) -> Opened {
        self.open_with(options()).unwrap()
    }

    /// Asserts that opening fails with an error that contains `why`.
    #[track_caller]
    pub(crate) fn is_refused(&self, why: &str) {
        fails(self.open_with(options()), why);
    }

    /// The image without a journal on it. Drop it before the next open.
    fn image(&self) -> Arc<dyn Image> {
        match self.directory {
            Some(_) => Arc::new(SledImage::open(prepare(&self.path, ROLE).unwrap()).unwrap()),
            None => Arc::new(self.memory.clone()),
        }
    }

    /// The keys and values of a space.
    pub(crate) fn stored(&self, space: Space) -> Vec<(Key, Vec<u8>)> {
        let image = self.image();
        image.verify().unwrap();
        Vec::from_iter(image.scan(space, &Key::new(&[]).unwrap()).map(Result::unwrap))
    }

    /// Flips a bit in the value at this position (a negative `byte` counts from its end), or with `None` deletes it.
    pub(crate) fn alter(&self, space: Space, position: usize, byte: Option<isize>) {
        let (key, mut value) = self.stored(space).remove(position);
        let (image, mut batch) = (self.image(), Batch::new());
        if let Some(at) = byte.map(|byte| byte.rem_euclid(value.len() as isize)) {
            value[at as usize] ^= 0x10;
            batch.put(space, key, &value);
        } else {
            batch.delete(space, key);
        }
        image.apply(&batch).unwrap();
        image.flush().unwrap();
        image.sync().unwrap();
    }
}

/// Asserts that the result is an error whose `Debug` form or message contains `why`.
#[track_caller]
pub(crate) fn fails<T>(result: Result<T, Error>, why: &str) {
    let error = result.err().expect("it must fail");
    assert!(format!("{error:?} {error}").contains(why), "{error:?}");
}

/// Appends and waits until that is durable.
pub(crate) fn force(journal: &Journal, records: &Records) {
    block_on(journal.wait_durable(journal.append(records)));
}

pub(crate) fn options() -> Options {
    Options::new(ROLE)
}

pub(crate) fn xid_of(number: u64) -> [u8; 40] {
    let mut xid = [7; 40];
    xid[32..].copy_from_slice(&number.to_be_bytes());
    xid
}

/// A run of one record that carries `number` and `padding` more bytes.
pub(crate) fn one(number: u64, padding: usize, force: Force) -> Records {
    let mut records = Records::new();
    push(&mut records, number, padding, force);
    records
}

pub(crate) fn push(records: &mut Records, number: u64, padding: usize, force: Force) {
    let xid = xid_of(number);
    let id = format!("T{number}");
    let head = HeadRef {
        kind: 3,
        xid: Some(&xid),
        transaction_id: Some(&id),
    };
    records.push_with(head, force, |buffer| {
        buffer.extend_from_slice(&number.to_le_bytes());
        buffer.extend(std::iter::repeat_n(number as u8, padding));
    });
}

/// Checks a record that `push` made, and returns its number.
pub(crate) fn number_of(envelope: &Envelope) -> u64 {
    let (number, padding) = envelope.payload.split_first_chunk::<8>().unwrap();
    let number = u64::from_le_bytes(*number);
    assert!(
        padding.iter().all(|byte| *byte == number as u8),
        "the payload of {number} is mixed up"
    );
    assert_eq!(envelope.head.kind, 3);
    assert_eq!(envelope.head.xid, Some(xid_of(number)));
    assert_eq!(
        envelope.head.transaction_id.as_deref(),
        Some(format!("T{number}").as_str())
    );
    number
}

/// All numbers of a replay without corruption, those of the checkpoint first; LSNs must rise by one.
pub(crate) fn numbers(replay: Replay) -> Vec<u64> {
    let mut next = replay.checkpoint_lsn() + 1;
    let total = replay.total();
    let numbers: Vec<u64> = replay
        .map(|replayed| {
            let replayed = replayed.unwrap();
            if let Some(lsns) = replayed.lsns {
                assert_eq!(lsns, next..=next);
                next += 1;
            }
            number_of(&replayed.record.unwrap())
        })
        .collect();
    assert_eq!(numbers.len() as u64, total);
    numbers
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, future)
            .await
            .expect("it must end in time")
    })
}

/// Appends numbers as one forced record each and waits for the last.
pub(crate) fn force_all(journal: &Journal, numbers: impl IntoIterator<Item = u64>) {
    let mut last = journal.durable_lsn();
    for number in numbers {
        last = journal.append(&one(number, 10, Force::Now));
    }
    block_on(journal.wait_durable(last));
}

/// Writes a checkpoint and waits until all of it is done.
pub(crate) fn checkpoint(journal: &Journal, checkpoint: Checkpoint) {
    let lsn = checkpoint.lsn;
    journal.start_checkpoint(checkpoint, Default::default()).unwrap();
    assert_eq!(checkpoint_done(journal), lsn);
}

/// Waits until no checkpoint is being written, and returns the current checkpoint's LSN.
pub(crate) fn checkpoint_done(journal: &Journal) -> u64 {
    let mut status = journal.checkpoints();
    let done = block_on(status.wait_for(|status| status.running.is_none()));
    done.unwrap().lsn
}

/// A checkpoint that replaces the log up to this LSN by these records, and adds these items to the archive.
pub(crate) fn up_to(lsn: u64, records: Records, archive: Vec<Vec<u8>>) -> Checkpoint {
    Checkpoint {
        lsn,
        records,
        archive,
        ..Checkpoint::default()
    }
}

pub(crate) fn probed(probe: impl Fn(Stage, u64, u64) + Send + Sync + 'static) -> Options {
    Options {
        probe: Some(Arc::new(probe)),
        ..options()
    }
}

/// One lazy record for each number.
pub(crate) fn numbered(numbers: impl IntoIterator<Item = u64>) -> Records {
    let mut records = Records::new();
    for number in numbers {
        push(&mut records, number, 10, Force::Lazy);
    }
    records
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The segments of sled's log in their order: LSN, and where each lies in the file.
pub(crate) fn segments(db: &[u8]) -> Vec<(i64, usize)> {
    let mut segments: Vec<(i64, usize)> = (0..db.len())
        .step_by(SEGMENT_BYTES)
        .filter_map(|at| {
            let header = db.get(at..at + 20)?;
            let crc = u32::from_le_bytes(header[..4].try_into().unwrap()) ^ u32::MAX;
            let lsn = i64::from_le_bytes(header[4..12].try_into().unwrap()) ^ i64::MAX;
            (crc32fast::hash(&header[4..]) == crc).then_some((lsn, at))
        })
        .collect();
    segments.sort_unstable();
    segments
}

/// Runs a property over both stores.
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod memory {
            $(#[test] fn $name() { super::$name(&$crate::common::Store::default()); })*
        }
        mod disk {
            $(#[test] fn $name() { super::$name(&$crate::common::Store::on_disk()); })*
        }
    };
}
pub(crate) use on_both;
