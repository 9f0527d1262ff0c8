"""Holds what the branches of all databases share: who may use the connection, and how it is given back."""

from __future__ import annotations

import socket
import threading
import time
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter, block

from ..._drivers import Answer, Driver, PostgresDriver, Status
from ...errors import Aborted, Error, Unknown, marked
from ..protocol.formats import XaId, new_number
from ..settings.server import Server, Settings, other_settings
from ..text.statements import controls_transaction
from .announcing import Announcing
from .failures import Failures, code_of
from .notifications import Notifications
from .scope import Scope
from .sources import Lease
from .state import State, log, worker

GRACE_S = 2.0
"""How long a statement may go on after an interrupt or after its time, before its connection is cut."""
POLL_S = 0.005
"""The pause between two looks at a connection that another thread or task uses."""


def key_in_use() -> Unknown:
    """The error for a claim that has given up waiting for another transaction with the same idempotency key."""
    return Unknown("KEY_IN_USE", "another run holds the key, and may have committed; run again later")


class Claim(NamedTuple):
    """Says that a branch's first statement will be the insertion of the transaction's idempotency key."""

    lock_timeout: float


class Branch(Announcing):
    """One database transaction on one borrowed connection."""

    is_blank = False
    """The branch has run at most savepoints, so `announce` waits until `expect` has seen another statement."""
    ticket = ""
    """Identifies the transaction in PostgreSQL, so that another connection can ask whether a one-phase commit happened."""
    attestation = b""
    """A hash of what was read at the prepare. It may spare the agent its own query about the prepared branch."""
    has_snapshot = True
    """The transaction has its snapshot. Before that, a query of the library would fix the isolation level too early."""

    def __init__(self, state: State, name: str, lease: Lease, failures: Failures) -> None:
        super().__init__()
        self.state, self.name, self.number = state, name, new_number(is_root=not state.is_called)
        self.driver: Driver = lease.driver
        self.raw, self.is_async, self.source = lease.raw, lease.driver.is_async, lease.source
        self.lease: Lease | None = lease
        """The borrowed connection. It is None from `give_back` on, and the branch must then send nothing."""
        self.identity = ""
        """The identity of the agent's database. It is empty unless the coordinator has been asked for it."""
        self.is_open = self.may_be_prepared = self.is_cut = self.has_written = False
        self.is_touched = False
        """The branch has work or savepoints that a new start would lose."""
        self.is_reader = False
        """The branch has changed no row, so it is not left prepared, and ends when the outcome is known."""
        self.session: Any = None
        self.notifications: Notifications | None = None
        """Tracks NOTIFY. It is None except for a branch in PostgreSQL in test mode."""
        self.mutex = threading.Lock()
        """Lets one thread at a time use a blocking connection for asyncio."""
        self.open_blocks: set[object] = set()
        """The driver's savepoints, pipelines and copies that were entered, and whose exit has not run."""
        self.driver_savepoints: dict[int, int] = {}
        """The `tick` of each that is open, by the id of its object."""
        self._failures = failures
        self._unfinished: set[object] = set()
        self._half_batches: dict[Scope, Error] = {}
        self._is_alone = False

    @property
    def xa_id(self) -> XaId:
        """The branch's XA id. A branch in PostgreSQL has one only when the transaction is global."""
        assert self.state.whole
        return self.state.whole.xa_id(self.name, self.number)

    def foresee(self, first: object) -> None:
        """Learns before `open` which statement or `Claim` is certain to come first, which may save a round trip."""

    @abstractmethod
    async def open(self) -> None:
        """Starts the database transaction."""

    @abstractmethod
    async def claim(self, key: str, lock_timeout: float) -> str | None:
        """Inserts the key, or returns the id of the transaction that used it."""

    @abstractmethod
    async def begin_children(self, depths: Sequence[int]) -> None:
        """Sets the savepoints of nested transactions."""

    @abstractmethod
    async def end_child(self, depth: int, keep: bool) -> None:
        """Releases a child's savepoint. Unless `keep`, it first rolls back to it."""

    @abstractmethod
    async def prepare(self, always: bool) -> None:
        """Prepares the branch. Unless `always`, a branch that only read becomes a reader instead."""

    async def may_have_written(self) -> bool:
        """Returns False only if the branch is known to have changed no row, which only PostgreSQL can tell."""
        return await self.notifications.has_written() if self.notifications else True

    def count_if_writer(self, is_commit: bool = False) -> None:
        """Tells the transaction if the branch is known to need preparing. It asks the server nothing."""
        if self.has_written:
            self.state.count_writer(self.name)

    @abstractmethod
    async def check_commit(self) -> None:
        """Raises what a commit would raise, as far as that can be known before."""

    @abstractmethod
    async def commit_alone(self) -> None:
        """Commits in one phase."""

    @abstractmethod
    async def roll_back_open(self) -> None:
        """Rolls back a branch that is not prepared."""

    async def roll_back_prepared(self) -> None:
        """Rolls back the prepared branch, if it exists. Any connection to the database can."""

    async def restore(self) -> None:
        """Restores the session's settings. It raises if the connection cannot be used again."""

    @abstractmethod
    def is_server_error(self, error: BaseException) -> bool:
        """Whether the error came from the server, and not from the driver itself."""

    def is_driver_error(self, error: BaseException) -> bool:
        return isinstance(error, self.driver.errors)

    def failed_statement(self) -> Error | None:
        """The error for a failed statement that counts, and that no rollback to a savepoint has undone."""
        return self.failed_batch()

    def failed_batch(self) -> Error | None:
        """The error for a batch that the server has got only in part, and does not know to have failed."""
        failed = (error for scope, error in self._half_batches.items() if not scope.is_dropped())
        return next(failed, None) if self.state.is_global else None

    def check_connection(self) -> None:
        """Raises if the connection is no longer in this branch's transaction."""
        if self.is_cut or self.driver.is_closed():
            lost = Aborted("CONNECTION_LOST", f"the connection to {self.name} is closed")
            raise self.state.fail(marked(lost, "DATABASE_UNREACHABLE"))

    def check_statement(self, query: object) -> None:
        """Raises if a statement would end the database transaction, and the server would not refuse it."""

    def expect(self, query: object, values: object = None) -> None:
        """Learns the application's next statement. None stands for statements that the library cannot read."""

    def expose(self) -> None:
        """Comes before the application gets an object of the driver through which it could end the transaction unseen."""

    def saw_savepoint(self) -> None:
        """Learns of a savepoint that the driver sets by itself."""

    async def check_late_open_flag(self) -> None:
        """Comes before a savepoint. It raises if the transaction has ended unseen, which a new open flag would hide."""

    def saw_rollback(self) -> None:
        """Learns of a rollback to a savepoint, which may undo the announcement."""

    def undone(self, time: int, is_expected: bool = True) -> None:
        """Learns of a rollback that is no statement of the application, to a savepoint with that `tick`."""
        if self.lease and self.lease.seats and isinstance(self.driver, PostgresDriver):
            self.lease.seats.undo(time, lambda change: is_expected and not change.is_set_up)

    async def before(self, query: object, values: object = None) -> None:
        """Prepares the branch for a statement of the application, or raises if that statement must not be sent."""
        self.check_statement(query)
        self.expect(query, values)
        await self.make_ready()
        if self.notifications:
            await self.notifications.note()

    async def before_plain(self, query: object, values: object = None) -> None:
        """As `before`, for a statement that does not come through SQLAlchemy."""
        if self.lease:
            await self.lease.before(query, values)
        await self.before(query, values)

    async def before_savepoint(self) -> None:
        """Notes pending notifications. It must run before a child's savepoint is set or ended."""
        if self.notifications:
            await self.notifications.note()

    def can_ask(self) -> bool:
        """Whether the server would answer a query now."""
        return not isinstance(self.driver, PostgresDriver) or self.driver.status() is Status.IN_TRANSACTION

    async def run_own(self, sql: str) -> Answer:
        """Runs a statement that does not count as the application's."""
        return await self.driver.run(sql)

    async def read_catalog(self, server: Server) -> None:
        """As `Server.read_catalog`. A failure fails the transaction."""
        await server.read_catalog(self.ask_about_settings)

    async def read_settings(self, server: Server) -> Settings:
        """Reads the session's settings. A failure fails the transaction."""
        return await server.read(self.ask_about_settings)

    async def ask_about_settings(self, sql: str) -> Answer:
        """Runs a query about settings, which takes the transaction's snapshot. A failure fails the transaction."""
        await self._wait_while(lambda: self.is_reserved)
        self.expect("SELECT")
        try:
            return await self.run_own(sql)
        except self.driver.errors as error:
            unread = other_settings(self.name, f"the settings could not be compared ({error})")
            raise self.state.fail(self.database_error(str(error)) if self.driver.is_closed() else unread) from error

    async def make_ready(self) -> None:
        """Announces the branch before a statement, or waits for the thread or task that does."""
        await self._wait_while(lambda: self.is_reserved)
        await self.catch_up()
        await self._wait_while(lambda: self._is_announcing)

    async def _wait_while(self, is_so: Callable[[], bool]) -> None:
        while is_so():
            await (ASYNCIO if self.is_async else BLOCKING).sleep(POLL_S)
            self.state.check()

    def after(self, cursor: object = None) -> None:
        """Follows a successful statement of the application, and raises if the branch cannot go on."""
        self.check_connection()
        self.count_if_writer()

    def saw_error(self, error: BaseException) -> None:
        """Handles an error of the application's call. A deadlock's victim fails before it can go on from a savepoint."""
        self.report(error)
        if not self.is_async and self.is_driver_error(error):
            block(self.state.find_deadlock(BLOCKING))

    def report(self, error: BaseException) -> None:
        """Tells the coordinator of a failure that only the application can see."""
        # The server ends a session at the deadline.
        if self.lease and (code := code_of(error, self.driver, self.is_cut or self.state.left_s() <= 0)):
            self._failures.report(self.name, code)

    def batch_failed(self, error: BaseException) -> None:
        """Notes that `executemany` has failed. After an error in the client, the server keeps the rows that it got."""
        if not self.is_server_error(error) and not isinstance(error, Error):
            why = f"executemany failed in {self.name} ({error!r}), perhaps after some of its rows; let that end the block"
            self._half_batches.setdefault(self.state.innermost, Aborted("STATEMENT_FAILED", why))

    @contextmanager
    def statement(self, query: object, many: bool = False, values: object = None) -> Iterator[None]:
        """Surrounds a statement that a framework runs on the blocking connection with a cursor of its own."""
        with self.used(self.state.root):
            block(self.before_plain(query, values))
            try:
                yield
            except BaseException as error:
                if many:
                    self.batch_failed(error)
                raise
            self.after()

    @contextmanager
    def alone(self, query: object) -> Iterator[None]:
        """Inside `statement`, it lets the statement fail without its transaction, as it would in autocommit mode."""
        driver = self.driver
        # The others undo only the failed statement by themselves.
        is_needed = isinstance(driver, PostgresDriver) and driver.status() is Status.IN_TRANSACTION
        if not is_needed or controls_transaction(driver.text_of(query)):
            self._is_alone = True
            try:
                yield
            finally:
                self._is_alone = False
            return
        block(driver.run("SAVEPOINT covenant_statement"))
        try:
            yield
        except Exception:
            # If this fails too, the branch cannot commit.
            with suppress(*driver.errors):
                block(driver.run("ROLLBACK TO covenant_statement; RELEASE covenant_statement"))
            raise
        block(driver.run("RELEASE covenant_statement"))

    def check(self, handle: Scope | None = None) -> None:
        """Raises unless the application may run a statement."""
        self.state.check_sql(self.name, handle)
        self.check_connection()

    @contextmanager
    def used(self, handle: Scope) -> Iterator[None]:
        """Surrounds a call of the application. The connection is not given back while one runs."""
        user = object()
        try:
            with self.state.lock:
                self._users[user] = worker()
                self.check(handle)
            yield
        except Exception as error:
            self.saw_error(error)
            raise
        finally:
            self._users.pop(user, None)

    def awaited(self, pending: Awaitable[Any]) -> Coroutine[Any, Any, Any]:
        """Counts a call as running from now on, so that the transaction cannot commit without it if nobody awaits it."""
        call = object()
        self._unfinished.add(call)

        async def statement() -> Any:
            try:
                return await pending
            except Exception:
                await self.state.find_deadlock(ASYNCIO)
                raise
            finally:
                self._unfinished.discard(call)

        return statement()

    def is_used(self) -> bool:
        """Whether a statement is running, or has yet to be awaited."""
        return bool(self._users or self._unfinished or self.is_reserved)

    def rolled_back(self) -> None:
        """Stands in for `rollback()`. It does not raise, because the error that matters is mostly on its way up."""
        why = f"the application or its session called rollback() on {self.name}; to undo a part, use tx.nested()"
        self.state.fail(Aborted("ROLLED_BACK", why))

    def hook_commit_and_rollback(self) -> None:
        """Keeps `commit()` and `rollback()` from the server."""

        def commit() -> None:
            raise self.refuse("commit()")

        async def rollback_async() -> None:
            self.rolled_back()

        self.driver.hook("commit", commit)
        self.driver.hook("rollback", rollback_async if self.is_async else self.rolled_back)

    def cut(self) -> None:
        """Ends the connection, from any thread. Whoever waits on it gets an error, and the server rolls back."""
        with self.state.lock:
            if self.lease:
                self.is_cut = True
                with suppress(Exception), socket.socket(fileno=socket.dup(self.driver.socket_number())) as copy:
                    copy.shutdown(socket.SHUT_RDWR)

    async def give_back(self, undo: bool = False) -> None:
        """Rolls back what is open, and with `undo` also what is prepared. Then it returns or closes the connection."""
        if not (lease := self.lease):
            return
        is_clean = False
        if self.open_blocks:
            # The driver still counts itself inside them, and would break the next user's transaction.
            self.cut()
        try:
            if self.is_open and not self.is_cut:
                await self.roll_back_open()
            if undo and self.may_be_prepared and not self.is_cut:
                await self.roll_back_prepared()
                self.may_be_prepared = False
            if not self.is_cut:
                await self.restore()
                is_clean = True
        except Exception as error:
            log.debug("closing a connection to %s: %s", self.name, error)
        finally:
            with self.state.lock:
                self.lease, self.is_open = None, False
            self.driver.unhook()
            if self.notifications:
                self.notifications.stop()
            if not (is_clean := is_clean and not self.is_cut):
                self.driver.discard()
            await lease.give_back(is_clean)
            self.open_blocks.clear()

    async def abort(self) -> None:
        """Rolls the branch back in whatever state it is, on a new connection if its own is gone."""
        await self.give_back(undo=True)
        if self.may_be_prepared and self.source:
            self.replace_lease(await self.source.borrow(ASYNCIO if self.is_async else BLOCKING, GRACE_S))
            await self.give_back(undo=True)

    def replace_lease(self, lease: Lease) -> None:
        """Takes another connection. The branch must have given back its previous one."""
        self.raw, self.driver, self.is_cut, self.lease = lease.raw, lease.driver, False, lease

    async def take_step(self, io: Waiter, step: Callable[[Branch], Awaitable[Any]]) -> Any:
        """Runs a step of the library, once nothing else uses the connection."""
        began, user = time.monotonic(), object()
        # A user that outlasts the cut by that long no longer runs: an interrupt has kept it from leaving.
        while not (step is Branch.catch_up_reserved or self._take(user)) and time.monotonic() - began < 2 * GRACE_S:
            if time.monotonic() - began > GRACE_S:
                self.cut()
            await io.sleep(POLL_S)
        try:
            return await step(self)
        except Exception as error:
            self.report(error)
            raise
        finally:
            self._users.pop(user, None)

    def _take(self, user: object) -> bool:
        with self.state.lock:
            if not (self._users or self.is_reserved):
                self._users[user] = None
            return user in self._users
