"""Caches what the coordinator says about each database, and tells the time by the coordinator's clock."""

from __future__ import annotations

import re
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from typing import NamedTuple

from covenant.v1.database_pb2 import GetDatabaseRequest, GetDatabaseResponse

from covenant_base.process import at_fork
from covenant_client import CallError, Refused, WrongServer
from covenant_client.link import Header, Link
from covenant_client.waiting import BLOCKING, Waiter, block, in_thread

from ...errors import Aborted, Error, SetupError
from .formats import hex_of

RENEWAL_PAUSE_S = 5.0
"""How long an answer, or a failed renewal, is good for. It is short, because the coordinator's clock may be set."""
RENEWAL_AHEAD_S = 2.0
"""An answer that is used this close to the end of that pause is renewed in the background."""
RENEWAL_TIMEOUT_S = 1.0
"""How long a renewal may take before the old answer is used."""
GUESS_TIMEOUT_S = 2.0
"""How long a branch in MySQL waits for the first answer, although its transaction may never need the coordinator."""
GUESS_PAUSE_S = 0.1
"""The pause between two questions of `any_entry`, so that a busy application does not connect for each transaction."""
_OID = re.compile("[1-9][0-9]{0,9}")


class Entry(NamedTuple):
    """One answer of GetDatabase."""

    log: str
    identity: str
    then_ms: int
    received: float
    role: str = ""
    """The OID of the agent's role. It is empty unless the agent wants attestations."""

    def now_ms(self) -> int:
        """The coordinator's time. The local wall clock is never read, because it may be far off."""
        return self.then_ms + int((time.monotonic() - self.received) * 1000)


class Directory:
    """The cached answers of one coordinator, by the name of their database."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._entries: dict[str, Entry] = {}
        self._renewals: dict[str, float] = {}
        self._asking: dict[str, Future[None]] = {}
        self._no_wait_until = self._next_guess = 0.0
        at_fork(self, lambda directory: directory._asking.clear())

    def known(self) -> str | None:
        """The name of the database with the newest answer, if there is one."""
        entries = self._entries.copy()
        return max(entries, key=lambda name: entries[name].received, default=None)

    def cached(self, database: str) -> Entry | None:
        """The answer about a database, however old."""
        return self._entries.get(database)

    async def any_entry(self, io: Waiter, database: str, timeout: float) -> Entry | None:
        """An answer about any database, for its log and its time. It waits only briefly, and only if there is none."""

        def ask(name: str) -> None:
            # A call would try again and again until its time is up, also where no coordinator runs at all.
            if block(self._link.connects(BLOCKING, GUESS_TIMEOUT_S)):
                with suppress(Error):
                    block(self.look_up(BLOCKING, name, GUESS_TIMEOUT_S))
            self._next_guess = time.monotonic() + GUESS_PAUSE_S

        name = self.known() or database
        entry, job = self._entries.get(name), self._asking.get(name)
        if entry and time.monotonic() < self._renewals[name]:
            return entry
        if not job or job.done():
            if time.monotonic() < self._next_guess:
                return entry
            job = self._asking[name] = in_thread(lambda: ask(name))
        if not entry and (began := time.monotonic()) >= self._no_wait_until:
            await io.wait([job], limit := min(timeout, GUESS_TIMEOUT_S))
            # The call gives up a little before its time, and a refusal comes at once.
            if name not in self._entries and time.monotonic() - began > limit / 2:
                self._no_wait_until = time.monotonic() + RENEWAL_PAUSE_S
        return self._entries.get(name)

    def forget(self) -> None:
        """Drops all answers, because they name one log and whatever outdated one has probably outdated the others."""
        self._entries.clear()
        self._next_guess = 0.0

    async def look_up(self, io: Waiter, database: str, timeout: float) -> Entry:
        """The answer about a database, renewed if that is due. Raises `SetupError` or `Aborted` if there is none."""
        if old := self._entries.get(database):
            left_s = self._renewals[database] - time.monotonic()
            if left_s > RENEWAL_AHEAD_S:
                return old
            self._renewals[database], timeout = time.monotonic() + RENEWAL_PAUSE_S, RENEWAL_TIMEOUT_S
            if left_s > 0:
                self._renew_in_background(database)
                return old
        try:
            return await self._ask(io, database, timeout)
        except CallError as error:
            if old:
                return old
            raise _explained(database, error) from error

    def _renew_in_background(self, database: str) -> None:
        """Spares a busy application the wait. It uses a thread under asyncio too, because a task could outlive its loop."""

        def renew() -> None:
            with suppress(CallError):
                block(self._ask(BLOCKING, database, RENEWAL_TIMEOUT_S))

        # The interpreter would wait for a worker of `in_thread` when it exits. No thread can start by then.
        with suppress(RuntimeError):
            # The empty context keeps the thread out of the caller's transaction.
            Context().run(threading.Thread(target=renew, name="covenant-renewal", daemon=True).start)

    async def _ask(self, io: Waiter, database: str, timeout: float) -> Entry:
        method, request = "DatabaseService/GetDatabase", GetDatabaseRequest(database=database)
        header: Header = {}
        answer = await self._link.ask(io, method, request, GetDatabaseResponse, timeout, header)
        log, identity = (hex_of(one.high, one.low) for one in (answer.log, answer.identity))
        # The role becomes a part of a statement.
        role = role if _OID.fullmatch(role := str(header.get("covenant-attest-role"))) else ""
        entry = Entry(log, identity, answer.now.ToMilliseconds(), time.monotonic(), role)
        self._renewals[database] = entry.received + RENEWAL_PAUSE_S
        self._entries[database] = entry
        return entry


def _explained(database: str, error: CallError) -> SetupError | Aborted:
    if isinstance(error, WrongServer):
        return SetupError("WRONG_SERVER", str(error))
    if isinstance(error, Refused) and error.code.name not in ("UNAVAILABLE", "RESOURCE_EXHAUSTED"):
        return SetupError(error.reason, error.message)
    return Aborted("COORDINATOR_UNREACHABLE", f"the coordinator could not be asked about {database}: {error}")
