"""Begins, joins and repeats transactions."""

from __future__ import annotations

import inspect
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from numbers import Real
from typing import Any, ClassVar, Generic, TypeVar

from covenant_client import Credentials, TraceContext
from covenant_client.link import backoff_s
from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter
from covenant_client.waiting import block as _block

from ._core.branch.state import COMMITTED
from ._core.protocol.formats import new_id
from ._core.transaction.lifecycle import Core
from ._core.transaction.setup import Setup
from .errors import Aborted, AlreadyDone, Conflict, Error, Misuse, Unknown, effect_of
from .transaction import AsyncTransaction, BaseTransaction, Transaction, _of_block

CALL_TIMEOUT_S = 10.0
"""How long a call to the coordinator is repeated by default."""
RUNS = 10
"""How often `run` tries by default. That many waits for a key outlast the default deadline of the run that holds it."""
DEADLOCK_REPEATS = 50
"""How often `run` repeats a deadlock's victim, beside its ordinary runs."""
DEADLOCK_PAUSE_S, MAX_DEADLOCK_PAUSE_S = 0.01, 0.1
"""The longest pause before a victim's first repetition, which grows with each one, and before any."""

T = TypeVar("T")
Tx = TypeVar("Tx", bound=BaseTransaction)


@dataclass(frozen=True)
class Done(Generic[T]):
    """The block has taken effect, in this call of `run` or in an earlier one."""

    value: T | None
    """What the block returned; None if `already_done`."""
    already_done: bool
    """The key had taken effect before, so nothing of this call did."""
    transaction_id: str
    """The transaction that took effect."""
    pending: tuple[str, ...] = ()
    """The databases and participants where the effects may not be visible yet."""


class _Base(Generic[Tx]):
    _kind: type[Tx]
    _io: ClassVar[Waiter]

    def __init__(
        self,
        coordinator: str,
        databases: Mapping[str, object],
        *,
        keys_in: str | None = None,
        credentials: Credentials | None = None,
        call_timeout: float = CALL_TIMEOUT_S,
    ) -> None:
        self._setup = Setup(coordinator, databases, keys_in, credentials, call_timeout, self._io.is_async)

    def transaction(
        self,
        *,
        key: str | None = None,
        timeout: float | None = None,
        lock_timeout: float | None = None,
        trace: TraceContext | None = None,
        independent: bool = False,
    ) -> Tx:
        """A new transaction, for one `with` block. `timeout` and `lock_timeout` are in seconds.

        While it uses only one database it has neither by default. Once it is global they are 30 and 5, and the deadline is
        at most 60 s after its first use.

        With a key it takes effect at most once, and raises `AlreadyDone` before the block if it has. Inside another
        transaction it raises `Misuse`, unless it is meant to commit separately and `independent` says so.
        """
        return self._kind(Core(self._setup, new_id(), key, timeout, lock_timeout, trace), independent=independent)

    def join(self, context: str) -> Tx:
        """A called service's part of its caller's transaction, for one `with` block. The middleware does this by itself.

        `context` is the request's header covenant-context. The end of the block prepares, and sets `receipt`.
        """
        return self._kind(Core(self._setup, new_id(), None, None, None, None), context)

    def current(self) -> Tx | None:
        """The transaction of the enclosing block or request, or None if there is none."""
        found = _of_block()
        if found is None or (isinstance(found, self._kind) and found._core.setup is self._setup):
            return found
        raise Misuse("OTHER_COVENANT", "the open transaction belongs to another Covenant object; use one for the process")

    async def _run(
        self,
        key: str | None,
        body: Callable[[Tx], Any],
        runs: int,
        timeout: float | None,
        lock_timeout: float | None,
        trace: TraceContext | None,
    ) -> Done[Any]:
        if not isinstance(runs, Real) or runs < 1:
            raise Misuse("BAD_ARGUMENT", f"runs is {runs!r}; give a number of 1 or more")
        if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
            raise Misuse("BAD_ARGUMENT", "the block is a generator, so it would run after the commit; return a list instead")
        unknown: Unknown | None = None
        in_doubt: dict[str, tuple[Core, Any]] = {}
        first, attempts, deadlocks = new_id(), 0, 0
        while True:
            tx, value = self._kind(Core(self._setup, new_id(first), key, timeout, lock_timeout, trace)), None
            try:
                await tx._enter(self._io)
                # This run has the key, so every earlier one was rolled back, or the key's database has lost it.
                unknown = None
                try:
                    value = await self._value_of(body(tx))
                except BaseException as error:
                    await tx._exit(self._io, error)
                    raise
                await tx._exit(self._io, None)
                return Done(value, False, tx.id, tx.pending)
            except Exception as error:
                if tx._core.state.outcome == COMMITTED or tx._core.state.partial_effect:
                    raise
                if isinstance(error, AlreadyDone) and not tx._core.has_key and key is not None:
                    if error.transaction_id not in in_doubt:
                        return Done(None, True, error.transaction_id)
                    core, value = in_doubt[error.transaction_id]
                    return Done(value, False, error.transaction_id, await core.confirm(self._io))
                # The block may have let the error of another transaction pass. One that it has made itself names none.
                own_ids = (tx.id, "") if isinstance(error, Conflict) else (tx.id,)
                is_own = isinstance(error, Error) and error.transaction_id in own_ids
                if is_own and isinstance(error, Unknown) and key is not None and error.code != "NOT_REPLICATED":
                    unknown = error
                    in_doubt[tx.id] = tx._core, value
                elif not (is_own and (tx._core.was_too_early or _is_worth_a_new_run(error, unknown))):
                    if unknown := unknown or await self._remaining_doubt(in_doubt, error):
                        raise unknown from error
                    raise
                if deadlock := tx._core.state.deadlock:
                    deadlocks += 1
                    is_last = deadlock.length == 1 or deadlocks > DEADLOCK_REPEATS
                    pause = random.uniform(0, min(deadlocks * DEADLOCK_PAUSE_S, MAX_DEADLOCK_PAUSE_S))
                else:
                    attempts += 1
                    is_last, pause = attempts >= runs, backoff_s(attempts)
                if is_last:
                    raise unknown or await self._remaining_doubt(in_doubt, error) or error  # noqa: B904
            await self._io.sleep(pause)

    async def _remaining_doubt(self, earlier: dict[str, tuple[Core, Any]], last: Exception) -> Unknown | None:
        """The error that replaces the last run's, if that would deny the effect of an earlier run."""
        if effect_of(last) == "nothing":
            for core, _ in earlier.values():
                if doubt := await core.remaining_doubt(self._io):
                    return doubt
        return None

    async def _value_of(self, result: Any) -> Any:
        if not inspect.isawaitable(result):
            return result
        if self._io.is_async:
            return await result
        if inspect.iscoroutine(result):
            result.close()
        raise Misuse("BAD_ARGUMENT", "the block is a coroutine function; use AsyncCovenant")


def _is_worth_a_new_run(error: Exception, unknown: Unknown | None) -> bool:
    # While the outcome is unknown, only a run that reaches the key can settle it.
    return isinstance(error, Conflict) or (isinstance(error, Aborted) and (error.code == "OTHER_LOG" or bool(unknown)))


class Covenant(_Base[Transaction]):
    """Runs transactions over the application's own databases. Make one for the process; threads may share it.

    `coordinator` is http://HOST:PORT or https://HOST:PORT, or a cluster's addresses separated by commas. Each database has
    its agent's name, and is a pool of psycopg, a SQLAlchemy engine, a function that returns a new
    connection, or a URL. A function's or a URL's connection is closed after each transaction. `keys_in` names the database
    that stores the keys. Nothing is sent before the first transaction.

    A transaction reaches as far as a context variable does, so a thread that its block starts is outside it.
    """

    _kind, _io = Transaction, BLOCKING

    def run(
        self,
        key: str | None,
        block: Callable[[Transaction], T],
        *,
        runs: int = RUNS,
        timeout: float | None = None,
        lock_timeout: float | None = None,
        trace: TraceContext | None = None,
    ) -> Done[T]:
        """Runs `block` in a transaction that takes effect at most once per key.

        It runs the block again after a conflict, and with a key also after an unknown outcome, up to `runs` times in all.
        A deadlock's victim is repeated up to 50 times more. So the block must have no effect outside the transaction.
        """
        return _block(self._run(key, block, runs, timeout, lock_timeout, trace))

    def close(self) -> None:
        """Closes the connection to the coordinator. The pools stay open."""
        _block(self._setup.close(BLOCKING))


class AsyncCovenant(_Base[AsyncTransaction]):
    """`Covenant` for asyncio. It also takes an AsyncConnectionPool, an AsyncEngine of psycopg, or a coroutine function."""

    _kind, _io = AsyncTransaction, ASYNCIO

    async def run(
        self,
        key: str | None,
        block: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        runs: int = RUNS,
        timeout: float | None = None,
        lock_timeout: float | None = None,
        trace: TraceContext | None = None,
    ) -> Done[T]:
        """As `Covenant.run`."""
        return await self._run(key, block, runs, timeout, lock_timeout, trace)

    async def close(self) -> None:
        """As `Covenant.close`."""
        await self._setup.close(ASYNCIO)
