"""Begins, commits and aborts the local children of a transaction, which are savepoints on all of its branches."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from covenant_client.waiting import Waiter

from ...errors import Aborted, Error, Misuse
from ..branch.base import GRACE_S, POLL_S, Branch
from ..branch.scope import Scope
from .lifecycle import Core

MAX_DEPTH = 16
"""How deep local children may be nested in one service."""


class Nesting:
    """Begins and ends one child. In between, its scope is `State.innermost` or an ancestor of that."""

    def __init__(self, core: Core, handle: Scope, name: str) -> None:
        self._core, self._state, self._handle, self._name = core, core.state, handle, name
        self.scope = Scope()
        # Nothing may be done in it before its block.
        self.scope.is_aborted = True

    async def begin(self, io: Waiter) -> None:
        """Flushes the members and sets the child's savepoints. If it raises, there is no child to end."""
        await self._core.nesting(io, lambda: self._begin(io))

    async def _begin(self, io: Waiter) -> None:
        core, state = self._core, self._state
        with state.lock, core.failing():
            if not isinstance(self._name, str):
                raise TypeError(f"the name of a nested transaction is a {type(self._name).__name__}; give a str")
            self._parent()
        try:
            await core.flush(io, savepoints=False)
        except Exception as error:
            await core.raise_if_explained(io, error)
            raise
        with state.lock, core.failing():
            self.scope = state.innermost = scope = Scope(self._parent(), self._name)
            state.is_at_savepoint = True
        with self._at_savepoint():
            for member in list(core.members):
                await member.begin_child(io, scope)
            await core.steps(io, list(core.branches.values()), self._begin_on)

    async def _begin_on(self, branch: Branch) -> None:
        await branch.before_savepoint()
        await branch.begin_children([self.scope.depth])

    async def _end_on(self, branch: Branch, keep: bool) -> None:
        await branch.before_savepoint()
        await branch.end_child(self.scope.depth, keep)
        if not keep:
            branch.undone(self.scope.began_at)

    def _parent(self) -> Scope:
        parent = self._state.scope_of(self._handle)
        if parent is not self._state.innermost:
            way_out = "run them in turn, or make the parallel ones calls to other services"
            raise Misuse("CHILD_OPEN", f"another thread or task has a nested transaction open; {way_out}")
        if parent.depth >= MAX_DEPTH:
            raise Misuse("TOO_DEEP", f"transactions are nested {MAX_DEPTH + 1} deep; nest at most {MAX_DEPTH}")
        self._core.check_nothing_runs()
        self._check_nothing_failed(parent)
        return parent

    def _check_nothing_failed(self, scope: Scope) -> None:
        if scope.failure:
            raise scope.failure
        for branch in list(self._core.branches.values()):
            if failed := branch.failed_statement():
                raise self._state.own(failed)

    @contextmanager
    def _at_savepoint(self) -> Iterator[None]:
        """Fails the whole transaction if a step fails, because nobody knows then which work it would commit."""
        try:
            yield
        except Error as error:
            self._state.fail(error)
            raise
        except BaseException as error:
            why = f"a nested transaction could not begin or end ({error!r}), so the whole transaction has failed"
            self._state.fail(Aborted("INTERRUPTED", why))
            raise
        finally:
            self._state.is_at_savepoint = False

    async def end(self, io: Waiter, error: BaseException | None) -> None:
        """Commits the child, or aborts it after the block's `error`. It raises if another error explains more."""
        await self._core.nesting(io, lambda: self._end(io, error))

    async def _end(self, io: Waiter, error: BaseException | None) -> None:
        if error is None:
            try:
                await self._commit(io)
                return
            except BaseException as failed:
                await self._abort(io, failed)
                raise
        await self._abort(io, error)

    async def _commit(self, io: Waiter) -> None:
        core, state, scope = self._core, self._state, self.scope
        with state.lock:
            self._check_can_commit()
        await core.flush(io)
        with state.lock:
            self._check_can_commit()
            assert scope.parent
            scope.parent.add_child(scope)
            scope.is_committed = state.is_at_savepoint = True
        await self._leave(io, keep=True)

    def _check_can_commit(self) -> None:
        core, state = self._core, self._state
        state.scope_of(self.scope)
        if state.innermost is not self.scope:
            why = "a nested transaction was aborted, because one inside it is still open; wait for that in the block"
            raise state.own(Aborted("CHILD_OPEN", why))
        if any(scope is self.scope for scope, _ in core.open_calls.values()):
            why = "a nested transaction was aborted, because one of its calls is still open; read the response in the block"
            raise state.own(Aborted("CALL_OPEN", why))
        with core.failing():
            core.check_nothing_runs()
        self._check_nothing_failed(self.scope)

    async def _abort(self, io: Waiter, error: BaseException) -> None:
        core, state = self._core, self._state
        with state.lock:
            is_open = not (state.has_ended or self.scope.is_committed or self.scope.is_dropped())
            self.scope.is_aborted = True
            releases = core.release_dropped() if is_open else []
        if isinstance(error, KeyboardInterrupt | SystemExit):
            # The interrupt may have hit a driver anywhere.
            state.fail(Aborted("INTERRUPTED", "a nested transaction was interrupted"))
        try:
            if is_open and await self._wait_for_others(io):
                await self._leave(io, keep=False)
        except Error:
            # The whole transaction has failed with it, and the first error says more.
            pass
        except BaseException:
            state.fail(Aborted("INTERRUPTED", "the abort of a nested transaction was interrupted"))
            raise
        # The parent may want the same rows next.
        await core.setup.wait_for(io, releases)
        await core.raise_if_explained(io, error)

    async def _wait_for_others(self, io: Waiter) -> bool:
        """Lets the statements of the child's other threads and tasks end, and says whether to roll back."""
        state, until = self._state, time.monotonic() + GRACE_S
        while True:
            with state.lock:
                state.check()
                if self.scope not in state.innermost.path():
                    # The abort of an ancestor has overtaken this one.
                    return False
                if not self._core.is_busy():
                    state.is_at_savepoint = True
                    return True
                if time.monotonic() > until:
                    with self._core.failing():
                        self._core.check_nothing_runs()
            await io.sleep(POLL_S)

    async def _leave(self, io: Waiter, keep: bool) -> None:
        core, scope = self._core, self.scope
        assert scope.parent
        with self._at_savepoint():
            for member in list(core.members):
                await member.end_child(io, scope, keep)
            await core.steps(io, list(core.branches.values()), lambda branch: self._end_on(branch, keep))
            with self._state.lock:
                self._state.innermost = scope.parent
