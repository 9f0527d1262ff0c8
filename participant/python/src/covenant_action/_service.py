"""Keeps a session with the coordinator: takes actions, sends answers and reports completions."""

from __future__ import annotations

import os
import queue
import random
import re
import sqlite3
import threading
import uuid
from contextlib import closing
from pathlib import Path

import grpc
from covenant.v1 import action_pb2 as pb
from covenant.v1.action_pb2_grpc import ActionServiceStub
from covenant.v1.history_pb2 import HistoryQuestion, HistoryRecord

from covenant_base.callbacks import require_synchronous
from covenant_base.credentials import Credentials, SecurityError
from covenant_base.dialer import KEEP_ALIVE_MS, SLOW_KEEP_ALIVE_MS, Dialer
from covenant_base.history import Answerer

from ._barrier import SQL, Act, Row, Withdraw, deliver, history, log, now_ms, run

_POLL_S = 0.1
_CALL_TIMEOUT_S = 10
_REJECTIONS = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.FAILED_PRECONDITION)
# The values of the column `unreported`.
_TAKEN, _WAITING, _REJECTED = range(3)


class Service:
    """Serves the actions of `name` with the SQLite file `database`. `coordinator` and `credentials` are as for `Dialer`.

    `act` and `withdraw` are called one at a time, in the thread of `run`. They must not commit or roll back.
    Whatever they raise costs one try. Only Ctrl-C, or `sys.exit` in a signal handler, ends `run`.
    """

    def __init__(
        self,
        name: str,
        coordinator: str,
        database: str | os.PathLike[str],
        act: Act,
        *,
        withdraw: Withdraw | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        if not re.fullmatch("[!-.0-~]{1,128}", name):
            raise ValueError(f"the name is {name!r}; give 1 to 128 printable ASCII characters without space and slash")
        if os.fspath(database) in ("", ":memory:"):
            raise ValueError("a temporary database would lose the barrier; give the path of a file")
        if sqlite3.sqlite_version_info < (3, 35):
            raise RuntimeError(f"this Python has SQLite {sqlite3.sqlite_version}; 3.35 or later is needed")
        require_synchronous("act", act)
        require_synchronous("withdraw", withdraw)
        self._name, self._dialer, self._database = name, Dialer(coordinator, credentials), database
        self._act = act
        self._withdraw: Withdraw = withdraw or (lambda _tx, _action: False)
        self._stopped = threading.Event()
        self._db_lock = threading.Lock()
        self._failures = 0

    def run(self) -> None:
        """Serves until `stop` or Ctrl-C, and reconnects as needed. Raises only errors that a retry cannot fix."""
        keep_alive_ms, logged = KEEP_ALIVE_MS, ""
        while not self._stopped.is_set():
            why = "the session ended"
            try:
                db = sqlite3.connect(self._database, check_same_thread=False)
                with closing(db), self._dialer.connect(keep_alive_ms) as channel:
                    self._session(db, channel)
            except grpc.RpcError as error:
                why = f"{error.code().name}: {error.details()}"
                if error.code() in (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED):
                    raise ValueError(f"{self._dialer} refuses actions; is it the coordinator? {why}") from None
                if re.search("too.many.pings", why, re.IGNORECASE):
                    keep_alive_ms = SLOW_KEEP_ALIVE_MS
            except (SecurityError, ConnectionError) as error:
                why = str(error)
            except sqlite3.OperationalError as error:
                if "locked" not in (why := str(error)):
                    raise
            if (why != logged or self._failures % 30 == 0) and not self._stopped.is_set():
                logged = why
                log.warning("%s is not serving actions for %s, and tries again: %s", self._name, self._dialer, why)
            self._stopped.wait(self._dialer.pause_s(min(0.025 * 2 ** min(self._failures, 16), 1) * random.uniform(0.5, 1)))
            self._failures += 1

    def stop(self) -> None:
        """Makes `run` return soon. Any thread may call it."""
        self._stopped.set()

    def _session(self, db: sqlite3.Connection, channel: grpc.Channel) -> None:
        db.executescript(SQL["sqlite_settings"] + SQL["tables"])
        with db:
            [(owner, barrier)] = run(db, "identify", self._name, str(uuid.uuid4()))
        if owner != self._name:
            raise ValueError(f"this database has the barrier of the service {owner}; give {self._name} one of its own")
        outgoing: queue.SimpleQueue[pb.ServeActionsRequest | None] = queue.SimpleQueue()
        outgoing.put(pb.ServeActionsRequest(hello=pb.ServiceHello(name=owner, barrier=barrier)))
        stub, answerer = ActionServiceStub(channel), Answerer(owner, channel, self._history)
        frames = stub.ServeActions(iter(outgoing.get, None))
        joined = threading.Event()
        reporter = threading.Thread(target=self._keep_reporting, args=(db, stub, frames, joined), daemon=True)
        reporter.start()
        try:
            for frame in frames:
                if not joined.is_set():
                    log.info("%s is serving actions", self._name)
                    self._failures = 0
                    joined.set()
                answerer.ask(frame.questions)
                for action in frame.actions:
                    if not frames.is_active():
                        break
                    with self._db_lock:
                        answer = deliver(db, action, self._act, self._withdraw)
                    numbered = pb.NumberedActionAnswer(number=action.number, answer=answer)
                    outgoing.put(pb.ServeActionsRequest(answers=[numbered]))
        finally:
            answerer.close()
            outgoing.put(None)
            frames.cancel()
            reporter.join()

    def _history(self, question: HistoryQuestion) -> list[HistoryRecord]:
        # A connection of its own sees only what is committed, and does not wait for a handler.
        with closing(sqlite3.connect(f"{Path(self._database).absolute().as_uri()}?mode=ro", uri=True)) as db:
            return history(db, question)

    def _keep_reporting(
        self, db: sqlite3.Connection, stub: ActionServiceStub, call: grpc.Call, joined: threading.Event
    ) -> None:
        pause_s = _POLL_S
        try:
            while not self._stopped.wait(pause_s) and call.is_active():
                try:
                    pause_s = 0 if joined.is_set() and self._report(db, stub) else _POLL_S
                except sqlite3.Error as error:
                    log.warning("cannot read the completions; trying again: %s", error)
                    pause_s = 1
        finally:
            call.cancel()

    def _report(self, db: sqlite3.Connection, stub: ActionServiceStub) -> bool:
        """Reports the next completions, and returns whether any was settled."""
        with self._db_lock, db:
            if not (rows := [Row(*columns) for columns in run(db, "unreported")]):
                return False
            run(db, "flush")
        requests = [pb.CompleteActionRequest(key=row.key, answer=row.stored()) for row in rows]
        calls = {request.key: stub.CompleteAction.future(request, timeout=_CALL_TIMEOUT_S) for request in requests}
        reports = {key: _await_report(key, call) for key, call in calls.items()}
        with self._db_lock, db:
            for key, report in reports.items():
                run(db, "reported", key, report, now_ms())
        return any(report != _WAITING for report in reports.values())


def _await_report(key: str, call: grpc.Call) -> int:
    if call.code() in _REJECTIONS:
        log.error("the coordinator rejected the completion of %s; check its effect manually: %s", key, call.details())
        return _REJECTED
    return _TAKEN if call.code() == grpc.StatusCode.OK else _WAITING
