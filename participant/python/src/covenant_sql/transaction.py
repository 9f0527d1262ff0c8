"""Defines what the application holds inside a transaction's block."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from covenant.v1.types_pb2 import Event

from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter, block

from ._core.branch.current import AFTER_ENTER, Entry, binding, enclosing
from ._core.branch.guard import Connection, connection_of
from ._core.branch.scope import ENTERED, Scope
from ._core.branch.state import log
from ._core.transaction.lifecycle import Core
from ._core.transaction.nesting import Nesting
from .errors import Misuse

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session

_Self = TypeVar("_Self", bound="BaseTransaction")


def current() -> BaseTransaction | None:
    """The transaction that a framework's work in the calling code must join, whichever `Covenant` it belongs to.

    One that has ended without a commit stays current for the threads and tasks that outlive it, so their work is refused.
    """
    found: BaseTransaction | None = binding()
    return found


def _of_block() -> BaseTransaction | None:
    """As `current`, for the library's own functions. They refuse the work of any task that outlives its block."""
    entry = enclosing()
    found: BaseTransaction | None = entry.handle if entry else None
    return found


class Call:
    """A call to another service, over any transport. End it with `accept` or `drop` before the transaction ends."""

    def __init__(self, core: Core, child: str, context: str) -> None:
        self._core, self._child = core, child
        self.context = context
        """The value to send in the header covenant-context."""

    def accept(self, receipt: str | None) -> None:
        """Adds the service's work, after a complete and successful response. `receipt` is its header covenant-receipt.

        Without a receipt for this call it raises `Aborted`, and the whole transaction fails.
        """
        self._core.end_call(self._child, receipt, True)

    def drop(self, receipt: str | None = None) -> None:
        """Leaves the service's work out, after any other end of the call. The transaction can go on, and call again."""
        self._core.end_call(self._child, receipt, False)


class BaseTransaction:
    """What `Transaction` and `AsyncTransaction` share."""

    def __init__(self, core: Core, context: str | None = None, independent: bool = False) -> None:
        self._core, self._context, self._independent = core, context, independent
        self._was_entered = False
        self._entry: Entry | None = None
        self._scope = core.state.root
        self._nesting: Nesting | None = None
        self._entered: tuple[Scope, ...] = ()

    @property
    def id(self) -> str:
        """The transaction's id, as operators see it."""
        return self._core.state.id

    @property
    def pending(self) -> tuple[str, ...]:
        """After a commit: the databases and participants where its effects are not visible yet. Normally there is none."""
        return self._core.pending

    @property
    def receipt(self) -> str:
        """After the block of `join`: the value to send in the header covenant-receipt of a successful response."""
        if not self._core.receipt:
            raise Misuse("NO_RECEIPT", "there is a receipt only after the block of join() has ended without an error")
        return self._core.receipt

    def emit(
        self,
        type: str,
        data: object = b"",
        *,
        subject: str | None = None,
        content_type: str | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        """Publishes an event if, and only if, the transaction commits. Data other than bytes is encoded as JSON.

        The events of one subject are delivered in order. The default subject is the key, or else the transaction's id.
        """
        with self._core.failing():
            if not isinstance(data, bytes):
                data, content_type = (
                    json.dumps(data, separators=(",", ":"), allow_nan=False).encode(),
                    content_type or "application/json",
                )
            subject = (self._core.key or self.id) if subject is None else subject
            event = Event(type=type, subject=subject, content_type=content_type, data=data, attributes=attributes)
            self._core.emit(self._scope, event)

    def operation(self, participant: str, operation: bytes) -> None:
        """Adds the operation for a participant that is not a database, such as a ledger. Each takes at most one."""
        self._core.operation(self._scope, participant, operation)

    def nested(self: _Self, name: str = "") -> _Self:
        """A child for one `with` block, which can fail alone. `name` is shown to operators.

        An exception that leaves the block undoes the child's SQL, operations, events and calls, and the parent can go on.
        Otherwise its work commits if its parent does. Whatever this thread or task does in the block belongs to the child,
        also through the parent's handle. Give another thread the handle that `with` returns.
        """
        child = type(self)(self._core)
        child._nesting = Nesting(self._core, self._scope, name)
        child._scope = child._nesting.scope
        return child

    async def _call(self, io: Waiter, target: str) -> Call:
        return Call(self._core, *await self._core.open_call(io, self._scope, target))

    async def _session(self, io: Waiter, name: str, options: dict[str, Any]) -> Any:
        core = self._core
        with core.failing():
            source = core.setup.source(name)
            if not hasattr(source, "open_session") or source.is_async != io.is_async:
                kind = "AsyncEngine" if io.is_async else "Engine"
                raise Misuse("NO_ENGINE", f"a session needs an engine; give the database {name} as a SQLAlchemy {kind}")
            branch = await core.branch(io, self._scope, name)
            with core.state.lock:
                core.state.check_sql(name, self._scope)
                branch.session = branch.session or source.open_session(core, branch, options)
            return branch.session

    def _here(self) -> BaseTransaction:
        """A handle with which any thread works where this thread or task does now."""
        handle = BaseTransaction(self._core)
        handle._scope = self._scope.here()
        return handle

    def _make_current(self) -> Entry:
        """Makes it current until `leave` of the result."""
        return Entry(self).enter()

    async def _enter(self, io: Waiter) -> None:
        if self._was_entered:
            raise Misuse("ENDED", "a transaction runs one block; begin a new one")
        self._was_entered = True
        if self._nesting:
            await self._nesting.begin(io)
            self._scope, self._entered = self._nesting.scope, ENTERED.get()
            ENTERED.set((*self._entered, self._scope))
        elif self._context is not None:
            await self._core.join(io, self._context)
        elif not self._independent and _is_in_block():
            way_out = "use current() or its nested() to work in that one, or give independent=True to commit separately"
            raise Misuse("NESTED", f"a transaction is already open here; {way_out}")
        else:
            await self._core.begin(io)
        self._entry = self._make_current()
        for note in AFTER_ENTER:
            note(self._entry)

    async def _exit(self, io: Waiter, error: BaseException | None) -> None:
        if self._entry and self._entry.is_lost() and not (isinstance(error, GeneratorExit) or self._core.setup.has_warned):
            self._core.setup.has_warned = True
            log.warning("a block ends in another context than it began in, so only work with its tx is sure to have joined")
        try:
            await (self._nesting.end(io, error) if self._nesting else self._core.end(io, error, self._leave))
        finally:
            if self._nesting:
                ENTERED.set(self._entered)
            self._leave()

    def _leave(self) -> None:
        entry, self._entry = self._entry, None
        if entry:
            entry.leave()


def _is_in_block() -> bool:
    """Whether a transaction is open around the calling code. Another thread or process may begin one of its own."""
    entry = enclosing()
    return bool(entry and entry.state and entry.is_open() and entry.state.process == os.getpid())


class Transaction(BaseTransaction):
    """A context manager. The end of its block commits, and an exception rolls back."""

    def connection(self, database: str) -> Connection:
        """The transaction's connection to a database. Every call gives the same database transaction."""
        return connection_of(block(self._core.branch(BLOCKING, self._scope, database)), self._scope.here(), in_threads=False)

    def session(self, database: str, **options: Any) -> Session:
        """The SQLAlchemy session on that connection, which is flushed before the commit. The database must be an Engine.

        `options` go to `Session` at the first call.
        """
        session: Session = block(self._session(BLOCKING, database, options))
        return session

    def call(self, target: str = "") -> Call:
        """Begins a call to another service, which operators see as `target`. `covenant_sql.httpx` does this by itself."""
        return block(self._call(BLOCKING, target))

    def __enter__(self) -> Transaction:
        block(self._enter(BLOCKING))
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        block(self._exit(BLOCKING, error))


class AsyncTransaction(BaseTransaction):
    """`Transaction` for `async with`. If the task is cancelled during the commit, the outcome is unknown."""

    async def connection(self, database: str) -> Connection:
        """As `Transaction.connection`. The statements of a blocking driver, such as PyMySQL, run in threads."""
        branch = await self._core.branch(ASYNCIO, self._scope, database)
        return connection_of(branch, self._scope.here(), in_threads=not branch.is_async)

    async def session(self, database: str, **options: Any) -> AsyncSession:
        """As `Transaction.session`. The database must be an AsyncEngine."""
        session: AsyncSession = await self._session(ASYNCIO, database, options)
        return session

    async def call(self, target: str = "") -> Call:
        """As `Transaction.call`."""
        return await self._call(ASYNCIO, target)

    async def __aenter__(self) -> AsyncTransaction:
        await self._enter(ASYNCIO)
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        await self._exit(ASYNCIO, error)
