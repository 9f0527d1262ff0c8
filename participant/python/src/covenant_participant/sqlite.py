"""A durable resource on SQLite. A subclass defines holds and effects; this module adds the records and recovery.

One database holds your tables and the participant's records, so an effect and its COMMITTED are one transaction. All calls
that wait together share one transaction and one force. With `journal_mode=WAL` and `synchronous=FULL` SQLite syncs its log
before COMMIT returns and before another connection sees the change: what can be read is durable.
"""

from __future__ import annotations

import fcntl
import hashlib
import logging
import os
import secrets
import sqlite3
import threading
import time
from abc import abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from uuid import UUID, uuid4

from covenant_base.callbacks import describe, require_synchronous

from . import wire
from .resource import Blocked, Busy, Resource
from .values import (
    DUPLICATE_TRANSACTION,
    Branch,
    Decision,
    Floor,
    Incarnation,
    Kept,
    No,
    Operator,
    Recovered,
    State,
    Vote,
    Xid,
)

FLOOR_TOMBSTONES = 256
"""How many tombstones must be below the low-water marks before the low-water marks are stored and the tombstones deleted."""
BUSY_TIMEOUT_S = 5.0
"""How long one attempt waits for the lock of another connection."""
START_ATTEMPTS = 12
"""How many times a start waits for that lock."""

log = logging.getLogger(__name__)

# Unsigned 64-bit numbers do not fit SQLite's INTEGER, so they are stored as TEXT.
_TABLES = """
CREATE TABLE IF NOT EXISTS covenant_identity (
    only_row INTEGER PRIMARY KEY CHECK (only_row = 1), name TEXT NOT NULL, lineage BLOB NOT NULL,
    counter INTEGER NOT NULL, bits TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS covenant_branch (
    xid BLOB PRIMARY KEY, transaction_id TEXT NOT NULL, state TEXT NOT NULL, operation BLOB NOT NULL,
    by_hand TEXT, who TEXT, why TEXT, changed_at INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS covenant_effect (
    transaction_id TEXT PRIMARY KEY, xid BLOB NOT NULL, at INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS covenant_coordinator (
    lineage BLOB PRIMARY KEY, floor_counter TEXT NOT NULL DEFAULT '0', floor_seq TEXT NOT NULL DEFAULT '0',
    position TEXT NOT NULL DEFAULT '0') WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS covenant_audit (number INTEGER PRIMARY KEY, hash BLOB NOT NULL, item BLOB NOT NULL);
"""


class StoreError(Exception):
    """The database cannot be used; the message says why and what to do."""


class _StoreInUse(StoreError):
    """Another process or connection holds the database."""


class _Locked(Busy, sqlite3.OperationalError):
    """SQLITE_BUSY at the beginning of a transaction."""


class SqliteResource(Resource):
    """Implement `create`, `hold`, `apply` and `release`. Each gets the connection, inside an open transaction.

    They must change nothing but the database, and never commit: their writes are committed or rolled back together with the
    participant's records. `covenant_effect` keeps the id of every transaction that took effect, to prevent a second effect.
    Its rows may be deleted once they are older than any retry, and than any saga that you may have to recover.
    """

    def __init__(self, path: str | Path) -> None:
        """Names the file of the database; `start` opens it."""
        for method in ("create", "hold", "apply", "release"):
            require_synchronous(method, getattr(self, method))
        self.path = Path(path)
        self._lock = threading.RLock()
        self._low_water_marks: dict[UUID, Floor] = {}
        self._ended: list[Xid] = []
        self._was_busy = False
        self.forces = 0
        """How many transactions changed a row since the start. Each of them was forced."""

    @abstractmethod
    def create(self, db: sqlite3.Connection) -> None:
        """Creates your tables if they are missing. Called at every start."""

    @abstractmethod
    def hold(self, db: sqlite3.Connection, branch: Branch) -> Vote | None:
        """Makes sure that the branch can be applied later, whatever happens, or raises `No`, or `Blocked` to wait.

        Returns `Vote.READ_ONLY` if the branch changes nothing, otherwise None.
        """

    @abstractmethod
    def apply(self, db: sqlite3.Connection, branch: Branch) -> None:
        """Turns the branch's holds into its effect. It must not fail."""

    @abstractmethod
    def release(self, db: sqlite3.Connection, branch: Branch) -> None:
        """Releases the branch's holds, leaving no effect."""

    @contextmanager
    def batch(self) -> Iterator[sqlite3.Connection]:
        """A transaction that is durable when it ends. Use it for your own writes too, from any thread. Raises `Busy`."""
        with self._lock:
            try:
                self._db.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError as error:
                # Python 3.10 does not give the error's code.
                if "locked" not in str(error):
                    raise
                self._was_busy = True
                raise _Locked(f"{self.path} is in use: {error} by another connection; end its transaction") from error
            self._was_busy = False
            before = self._db.total_changes
            try:
                yield self._db
            except BaseException:
                self._db.rollback()
                raise
            try:
                self._db.execute("COMMIT")
            except sqlite3.Error as error:
                # A force that failed has an unknown result: the next start finds out.
                log.critical("%s cannot be made durable (%s); the process ends", self.path, error)
                os.abort()
            self.forces += self._db.total_changes > before

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """A connection that sees what is durable, and changes nothing; for any thread."""
        with closing(sqlite3.connect(f"{self.path.absolute().as_uri()}?mode=ro", uri=True)) as db:
            yield db

    @property
    def records(self) -> int:
        """How many rows were written or deleted since the start."""
        return self._db.total_changes

    def close(self) -> None:
        """Closes the database. No data is lost if this is never called."""
        with self._lock:
            self._db.close()
            os.close(self._lock_file)

    def start(self, name: str) -> Recovered:
        """Opens the database, replays it, and makes a new incarnation durable."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        _refuse_memory(self.path.parent)
        _warn_of_wal_reset(self.path)
        self._lock_file = _lock(self.path)
        try:
            self._db = sqlite3.connect(self.path, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False)
            self._db.execute("PRAGMA journal_mode=WAL")
            self._db.execute("PRAGMA synchronous=FULL")
            self._settle()
            with self.batch() as db:
                for statement in _TABLES.split(";"):
                    db.execute(statement)
                identity = self._identify(db, name)
                self.create(db)
                recovered = _recover(db, *identity)
            for directory in (self.path.parent, self.path.parent.parent):
                _sync_directory(directory)
        except sqlite3.DatabaseError as error:
            kind = _StoreInUse if isinstance(error, _Locked) else StoreError
            raise kind(f"cannot open {self.path}: {error}") from error
        return recovered

    def _settle(self) -> None:
        """Makes sure that what is read is on the disk (section 2).

        After a process died, the page cache may hold a commit that was never synced. A vote or ACK based on it would be
        wrong after a power cut. A checkpoint copies SQLite's whole log into the database, and syncs that.
        """
        for _ in range(START_ATTEMPTS):
            busy, _, _ = self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            if not busy:
                return
            log.warning("waiting for a transaction of another connection on %s", self.path)
        raise _StoreInUse(f"{self.path} is in use: another connection has a transaction open; end that one first")

    def prepare(self, branch: Branch) -> Vote:
        """Stores the branch and its holds for a YES. READ_ONLY and `No` leave nothing behind (P2, P4 to P6)."""
        with self._savepoint() as db:
            kept = _kept(db, branch.xid)
            if kept:
                if kept.state is State.PREPARED and kept.operation == branch.operation:
                    return Vote.YES
                raise RuntimeError(f"{branch.xid} {kept.state.value}; it cannot be prepared")
            effect = db.execute("SELECT xid FROM covenant_effect WHERE transaction_id = ?", [branch.transaction_id])
            if other := effect.fetchone():
                raise No(DUPLICATE_TRANSACTION, f"attempt {Xid.from_bytes(other[0])} has already taken effect here")
            if self._hold(db, branch) is Vote.READ_ONLY:
                db.execute("ROLLBACK TO one_call")
                return Vote.READ_ONLY
            db.execute(
                "INSERT INTO covenant_branch VALUES (?, ?, 'PREPARED', ?, NULL, NULL, NULL, ?)",
                [branch.xid.to_bytes(), branch.transaction_id, branch.operation, now_ms()],
            )
            db.execute(
                "INSERT INTO covenant_coordinator (lineage, position) VALUES (?, ?) "
                "ON CONFLICT (lineage) DO UPDATE SET position = excluded.position",
                [branch.xid.lineage.bytes, str(branch.position)],
            )
            return Vote.YES

    def _hold(self, db: sqlite3.Connection, branch: Branch) -> Vote | None:
        try:
            return self.hold(db, branch)
        except (No, Blocked, sqlite3.OperationalError):
            raise
        except BaseException as error:
            # The call is rolled back and holds nothing, so NO is safe. A retry would fail in the same way.
            log.exception("hold() failed for %s", branch.xid)
            raise No("RESOURCE_FAILED", describe(error)) from error

    def commit(self, xid: Xid) -> None:
        """Applies the effect and records COMMITTED, in one transaction. A repeated call changes nothing (P12)."""
        with self._savepoint() as db:
            kept = _kept(db, xid)
            if kept is None or kept.state not in (State.PREPARED, State.COMMITTED):
                raise RuntimeError(f"{xid} {kept.state.value if kept else 'is not known here'}; it cannot be committed")
            if kept.state is State.PREPARED:
                self._apply(db, kept)
                self._record(db, xid, State.COMMITTED)

    def abort(self, xid: Xid) -> None:
        """Releases the holds and deletes the branch. A call for an unknown branch changes nothing (P10)."""
        with self._savepoint() as db:
            kept = _kept(db, xid)
            if kept and kept.state is not State.PREPARED:
                raise RuntimeError(f"{xid} {kept.state.value}; it cannot be aborted")
            if kept:
                self.release(db, _branch(kept))
                db.execute("DELETE FROM covenant_branch WHERE xid = ?", [xid.to_bytes()])

    def resolve(self, xid: Xid, what: Decision, by: Operator) -> None:
        """Applies or releases a prepared branch as an operator has decided, and records that with an audit entry (P14)."""
        with self._savepoint() as db:
            kept = _kept(db, xid)
            if kept is None or (kept.state is not State.PREPARED and kept.by_hand is not what):
                raise RuntimeError(f"{xid} {kept.state.value if kept else 'is not known here'}; it cannot be resolved")
            if kept.state is State.PREPARED:
                if what is Decision.COMMIT:
                    self._apply(db, kept)
                else:
                    self.release(db, _branch(kept))
                self._record(db, xid, State.HEURISTIC)
                db.execute(
                    "UPDATE covenant_branch SET by_hand = ?, who = ?, why = ? WHERE xid = ?",
                    [what.name, by.who, by.why, xid.to_bytes()],
                )
                _keep(db, wire.resolved_by_hand(kept.transaction_id, xid, what, by, int(time.time() * 1000)))

    def audit(self, start: int, limit: int) -> list[tuple[int, bytes, bytes]]:
        """Up to `limit` audit entries from number `start`: each is (number, hash, encoded `covenant.v1.AuditedOrder`)."""
        query = "SELECT number, hash, item FROM covenant_audit WHERE number >= ? ORDER BY number LIMIT ?"
        with self.reading() as db:
            return db.execute(query, [start, limit]).fetchall()

    def committed_ids(self, prefix: str, after: str, limit: int) -> list[tuple[str, int]]:
        """The steps of sagas in `covenant_effect`."""
        # Ids consist of the characters from space to before DEL. A single lower bound lets the index skip earlier pages.
        query = (
            "SELECT transaction_id, at FROM covenant_effect WHERE transaction_id >= max(:prefix, :after || ' ') "
            "AND transaction_id < :prefix || char(127) AND (instr(transaction_id, '/do') OR instr(transaction_id, '/undo') "
            "OR instr(transaction_id, 'correction:') = 1) "
            "ORDER BY transaction_id LIMIT :limit"
        )
        with self.reading() as db:
            return db.execute(query, {"prefix": prefix, "after": after, "limit": limit}).fetchall()

    def forget(self, xid: Xid, by: Operator | None = None) -> None:
        """Records a manually decided branch as FORGOTTEN, with an audit entry if an operator has ordered that (P19)."""
        with self._savepoint() as db:
            kept = _kept(db, xid)
            if by and kept and kept.state is State.HEURISTIC and kept.by_hand:
                _keep(db, wire.forgotten_by_hand(kept.transaction_id, xid, kept.by_hand, by, now_ms()))
            self._record(db, xid, State.FORGOTTEN)

    def floor(self, lineage: UUID, floor: Floor, ended: Iterable[Xid]) -> None:
        """Notes the low-water mark. It is stored only once `FLOOR_TOMBSTONES` tombstones can be deleted, to save forces."""
        self._low_water_marks[lineage] = floor
        self._ended.extend(ended)
        if len(self._ended) < FLOOR_TOMBSTONES or self._was_busy:
            return
        with suppress(Busy):
            self._record_low_water_marks()

    def _record_low_water_marks(self) -> None:
        with self.batch() as db:
            for of, (counter, seq) in self._low_water_marks.items():
                db.execute(
                    "INSERT INTO covenant_coordinator (lineage, floor_counter, floor_seq) VALUES (?, ?, ?) "
                    "ON CONFLICT (lineage) DO UPDATE "
                    "SET floor_counter = excluded.floor_counter, floor_seq = excluded.floor_seq",
                    [of.bytes, str(counter), str(seq)],
                )
            db.executemany("DELETE FROM covenant_branch WHERE xid = ?", [[xid.to_bytes()] for xid in self._ended])
        self._ended.clear()

    @contextmanager
    def _savepoint(self) -> Iterator[sqlite3.Connection]:
        """Makes one call within a batch atomic."""
        self._db.execute("SAVEPOINT one_call")
        try:
            yield self._db
        except BaseException:
            self._db.execute("ROLLBACK TO one_call")
            raise
        finally:
            self._db.execute("RELEASE one_call")

    def _apply(self, db: sqlite3.Connection, kept: Kept) -> None:
        self.apply(db, _branch(kept))
        db.execute("INSERT INTO covenant_effect VALUES (?, ?, ?)", [kept.transaction_id, kept.xid.to_bytes(), now_ms()])

    def _record(self, db: sqlite3.Connection, xid: Xid, state: State) -> None:
        db.execute(
            "UPDATE covenant_branch SET state = ?, operation = x'', changed_at = ? WHERE xid = ?",
            [state.name, now_ms(), xid.to_bytes()],
        )

    def _identify(self, db: sqlite3.Connection, name: str) -> tuple[UUID, Incarnation]:
        known = db.execute("SELECT name, lineage, counter FROM covenant_identity").fetchone()
        found, lineage, counter = known or (name, uuid4().bytes, 0)
        if found != name:
            raise StoreError(f"{self.path} belongs to {found}, not to {name}; start it as {found}, or use another file")
        incarnation = Incarnation(counter + 1, secrets.randbits(64))
        db.execute(
            "INSERT OR REPLACE INTO covenant_identity VALUES (1, ?, ?, ?, ?)",
            [name, lineage, incarnation.counter, str(incarnation.bits)],
        )
        return UUID(bytes=lineage), incarnation


def now_ms() -> int:
    """The wall clock in milliseconds since the Unix epoch, for display."""
    return time.time_ns() // 1_000_000


def _branch(kept: Kept) -> Branch:
    return Branch(kept.xid, kept.transaction_id, kept.operation)


_SELECT_BRANCH = "SELECT xid, transaction_id, state, operation, by_hand FROM covenant_branch"


def _kept(db: sqlite3.Connection, xid: Xid) -> Kept | None:
    row = db.execute(f"{_SELECT_BRANCH} WHERE xid = ?", [xid.to_bytes()]).fetchone()
    return _read_branch(row) if row else None


def _read_branch(row: tuple[bytes, str, str, bytes, str | None]) -> Kept:
    xid, transaction_id, state, operation, by_hand = row
    return Kept(Xid.from_bytes(xid), transaction_id, State[state], operation, Decision[by_hand] if by_hand else None)


def _recover(db: sqlite3.Connection, lineage: UUID, incarnation: Incarnation) -> Recovered:
    known = db.execute("SELECT lineage, floor_counter, floor_seq, position FROM covenant_coordinator").fetchall()
    return Recovered(
        lineage,
        incarnation,
        floors={UUID(bytes=of): Floor(int(counter), int(seq)) for of, counter, seq, _ in known},
        positions={UUID(bytes=of): int(position) for of, _, _, position in known},
        branches=[_read_branch(row) for row in db.execute(_SELECT_BRANCH)],
    )


def _lock(path: Path) -> int:
    """Locks the database against other participant processes. The lock is released when the process ends in any way."""
    lock = os.open(path.with_name(path.name + "-lock"), os.O_RDWR | os.O_CREAT, 0o644)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        raise _StoreInUse(f"{path} is in use by another process; stop that one first") from None
    return lock


def _sync_directory(path: Path) -> None:
    """A new file survives a power cut only if its directory was synced."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def _warn_of_wal_reset(path: Path) -> None:
    """See https://sqlite.org/wal.html#walresetbug. The bug needs a second writing connection; this class has only one."""
    version = sqlite3.sqlite_version_info
    if not (version >= (3, 51, 3) or (3, 50, 7) <= version < (3, 51) or (3, 44, 6) <= version < (3, 45)):
        log.warning(
            "SQLite %s has the WAL-reset bug, which can lose commits if another connection writes or checkpoints %s; "
            "write only through batch() and open it read-only elsewhere, or upgrade to 3.51.3, 3.50.7 or 3.44.6",
            sqlite3.sqlite_version,
            path,
        )


def _refuse_memory(directory: Path) -> None:
    """Nothing on a file system in memory is durable."""
    device = os.stat(directory).st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    with suppress(FileNotFoundError), open("/proc/self/mountinfo") as mounts:
        for mount in map(str.split, mounts):
            if mount[2] == number and mount[mount.index("-") + 1] in ("tmpfs", "ramfs"):
                raise StoreError(f"{directory} is on a file system in memory; name a directory on a disk")


def _keep(db: sqlite3.Connection, item: bytes) -> None:
    """Appends an admin command to the audit, with a hash over the previous entry's hash and the command."""
    last = db.execute("SELECT number, hash FROM covenant_audit ORDER BY number DESC LIMIT 1").fetchone()
    number, before = last or (-1, bytes(32))
    db.execute("INSERT INTO covenant_audit VALUES (?, ?, ?)", [number + 1, hashlib.sha256(before + item).digest(), item])
