"""Holds what the transactions of one `Covenant` share: the coordinator and the databases."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from numbers import Real

import grpc
from covenant.v1 import database_pb2 as database
from covenant.v1.lock_pb2 import GetDeadlockRequest, GetDeadlockResponse
from google.protobuf.message import Message

from covenant_base.process import at_fork
from covenant_client import CallError, Credentials, Refused, WrongServer
from covenant_client.calls import Calls
from covenant_client.link import check_timeout
from covenant_client.values import check_id
from covenant_client.waiting import BLOCKING, Waiter, block, in_thread

from ...errors import Deadlock, Misuse, SetupError
from ..branch.failures import Failures
from ..branch.sources import Source, source_of
from ..branch.state import log
from ..postgres.attestations import Attestations
from ..protocol.directory import Directory
from ..protocol.formats import Global
from .work import Work

RELEASE_TIMEOUT_S = 1.0
"""How long ReleaseBranches is tried, and how long anybody waits for it or for AbandonTransaction."""
ABANDON_TIMEOUT_S = 10.0
"""How long AbandonTransaction is tried. It outlasts a takeover from a frozen owner."""
MAX_RELEASES = 256
"""The most ReleaseBranches and AbandonTransaction calls under way. Further branches are left to the agent's sweep."""
DEADLOCK_TIMEOUT_S = 1.0
"""How long the coordinator is asked whether a transaction is a deadlock's victim."""
FRAMEWORK_SOURCES: list[Callable[[str, object], Source | None]] = []
"""Each makes the source for a database that is given as an object of its framework."""
AFTER_SETUP: list[Callable[[], None]] = []
"""What integrations do when a `Covenant` has been made."""


def _source(name: str, given: object, for_asyncio: bool) -> Source:
    of_framework = next(filter(None, (find(name, given) for find in FRAMEWORK_SOURCES)), None)
    if not (source := of_framework or source_of(name, given, for_asyncio)):
        wanted = "a pool of psycopg, a SQLAlchemy engine, a function that returns a new connection, or a URL"
        raise SetupError("BAD_SOURCE", f"the database {name} is given as a {type(given).__name__}; give {wanted}")
    if source.is_async and not for_asyncio:
        raise source.needs_asyncio()
    return source


def _check_type(what: str, given: object, kind: type, wanted: str) -> None:
    if not isinstance(given, kind):
        # The value may hold a password.
        raise SetupError("BAD_ARGUMENT", f"{what} has the type {type(given).__name__}; give {wanted}")


class Setup:
    """The arguments of `Covenant`, checked."""

    has_warned = False

    def __init__(
        self,
        coordinator: str,
        databases: Mapping[str, object],
        keys_in: str | None,
        credentials: Credentials | None,
        call_timeout: float,
        for_asyncio: bool,
    ) -> None:
        _check_type("the coordinator", coordinator, str, "a text such as http://HOST:PORT")
        _check_type("the argument databases", databases, Mapping, "a dict with a pool for each name")
        _check_type("keys_in", keys_in or "", str, "a database's name")
        _check_type("call_timeout", call_timeout, Real, "a number of seconds")
        try:
            check_timeout(call_timeout)
            for name in databases:
                _check_type("a database's name", name, str, "a text")
                check_id("a database's name", name)
            self.calls = Calls(coordinator, credentials)
        except ValueError as error:
            raise SetupError("BAD_ARGUMENT", str(error)) from error
        if not databases:
            raise SetupError("BAD_ARGUMENT", "there is no database; give at least one, or use covenant_client")
        if keys_in is not None and keys_in not in databases:
            raise SetupError("BAD_ARGUMENT", f"keys_in is {keys_in!r}; give one of {', '.join(databases)}")
        self.sources = {name: _source(name, given, for_asyncio) for name, given in databases.items()}
        self.keys_in, self.call_timeout, self.for_asyncio = keys_in, call_timeout, for_asyncio
        self.directory, self.failures = Directory(self.calls.link), Failures(self.calls.link)
        self.attestations = Attestations(self.directory)
        self._releases: set[Future[None]] = set()
        self._closed = threading.Event()
        at_fork(self, lambda setup: setup._releases.clear())
        for prepare in AFTER_SETUP:
            prepare()

    def source(self, name: str) -> Source:
        if name not in self.sources:
            raise Misuse("DATABASE_UNKNOWN", f"there is no database {name!r}; give one of {', '.join(self.sources)}")
        return self.sources[name]

    def any_database(self) -> str:
        """A database to ask about, when only the coordinator's log and time are needed."""
        return self.directory.known() or self.keys_in or next(iter(self.sources))

    async def deadlock_of(self, io: Waiter, id: str) -> Deadlock | None:
        """The error for a deadlock's victim, or None if it is not one. Without an answer it raises `CallError`."""
        method, request = "LockService/GetDeadlock", GetDeadlockRequest(transaction_id=id)
        answer = await self.calls.link.ask(io, method, request, GetDeadlockResponse, DEADLOCK_TIMEOUT_S)
        if not answer.HasField("deadlock"):
            return None
        deadlock = Deadlock("DEADLOCK", answer.deadlock.description)
        deadlock.length = answer.deadlock.length
        return deadlock

    def release_receipt(self, whole: Global, receipt: database.Receipt) -> None:
        """Releases the branches of a receipt that was dropped."""
        work = Work()
        with suppress(ValueError):
            work.add_lists_of(receipt, whole)
        self.release(whole, work)

    def release(self, whole: Global, work: Work) -> list[Future[None]]:
        """Asks the agents, in the background, to roll back the branches of other services."""
        jobs = []
        for branches in work.lists_to_release(whole):
            request = database.ReleaseBranchesRequest(transaction_id=whole.id, branches=branches)
            jobs += self._send(whole.id, "ReleaseBranches", request, database.ReleaseBranchesResponse, RELEASE_TIMEOUT_S)
        return jobs

    def abandon(self, id: str) -> list[Future[None]]:
        """Says, in the background, that a transaction will never commit. That ends the branches of lost receipts."""
        request = database.AbandonTransactionRequest(transaction_id=id)
        return self._send(id, "AbandonTransaction", request, database.AbandonTransactionResponse, ABANDON_TIMEOUT_S)

    async def wait_for(self, io: Waiter, releases: Iterable[Future[None]]) -> None:
        """Waits until the requests of `release` or `abandon` have ended, for at most `RELEASE_TIMEOUT_S`."""
        await io.wait(releases, RELEASE_TIMEOUT_S)

    def _send(self, id: str, method: str, request: Message, answer: type[Message], limit_s: float) -> list[Future[None]]:
        closed = self._closed

        def send() -> None:
            last_try = time.monotonic() + limit_s - RELEASE_TIMEOUT_S
            # Short tries let `close` and the program's exit end the work.
            while True:
                try:
                    block(self.calls.link.order(BLOCKING, f"DatabaseService/{method}", request, answer, RELEASE_TIMEOUT_S))
                    return
                except CallError as error:
                    is_final = isinstance(error, WrongServer) or (
                        isinstance(error, Refused) and error.code != grpc.StatusCode.UNAVAILABLE
                    )
                    is_over = time.monotonic() >= last_try or not threading.main_thread().is_alive()
                    if is_final or is_over or closed.wait(RELEASE_TIMEOUT_S / 10):
                        log.warning("branches of %s may stay prepared until its deadline: %s", id, error)
                        return

        if len(self._releases) >= MAX_RELEASES:
            return []
        job = in_thread(send)
        self._releases.add(job)
        job.add_done_callback(self._releases.discard)
        return [job]

    async def close(self, io: Waiter) -> None:
        """Waits for the calls in the background, and closes the connection to the coordinator."""
        closed, self._closed = self._closed, threading.Event()
        closed.set()
        await io.wait(self._releases.copy(), 2 * RELEASE_TIMEOUT_S)
        self.calls.link.close()
