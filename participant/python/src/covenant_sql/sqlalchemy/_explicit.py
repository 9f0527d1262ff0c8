"""Defines the session that `tx.session()` gives. It belongs to one transaction, and cannot commit or outlive it."""

from __future__ import annotations

from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Session

from .._core.branch.base import Branch
from .._core.branch.state import COMMITTED
from .._core.transaction.lifecycle import Core
from ..errors import Aborted
from ._members import Joined
from ._sessions import part_of


class _Explicit(Joined):
    """Its objects keep their values after the end, because their session can load nothing then."""

    def close(self) -> None:
        self.forget_objects()

    def _end(self, outcome: str) -> None:
        self.session.expire_on_commit = False
        if outcome != COMMITTED:
            self.forget_objects()
            self.session.expunge_all()
        try:
            super()._end(outcome)
        finally:
            self.session.close()


class BranchSession(Session):
    """A session that cannot commit, and that refuses all work once its transaction has ended."""

    branch: Branch

    def get_bind(self, *arguments: Any, **named: Any) -> Any:
        self.branch.state.check()
        return super().get_bind(*arguments, **named)

    def commit(self) -> None:
        self.branch.state.check()
        raise self.branch.refuse("the session's commit()")

    def rollback(self) -> None:
        if not self.branch.state.has_ended:
            self.branch.rolled_back()
            self.expunge_all()

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        self.leave(error)
        self.close()

    def leave(self, error: BaseException | None) -> None:
        """An exception that leaves `with session` undoes the session's work, and a part of that may have been sent."""
        if error is not None and not self.branch.state.has_ended:
            why = f"{type(error).__name__} left the block of the session in {self.branch.name}"
            if not self.branch.state.root.here().is_dropped():
                self.branch.state.fail_child(Aborted("ROLLED_BACK", f"{why}; to undo only a part, use tx.nested()"))

    def close(self) -> None:
        # `with tx.session(...)` closes it, and must not drop what was added.
        state = self.branch.state
        if not state.has_ended and not state.failure and (joined := part_of(self).joined):
            if state.root.here().is_dropped():
                # A task has outlived its child, and the session is the parent's again.
                return
            if not state.innermost.failure:
                joined.finish()
        super().close()


@event.listens_for(BranchSession, "before_attach")
def _before_attach(session: BranchSession, _: object) -> None:
    if not ((joined := part_of(session).joined) and joined.is_driving and session.branch.state.is_at_savepoint):
        session.branch.state.check_sql(session.branch.name)


def open_session(engine: Any, core: Core, branch: Branch, options: dict[str, Any]) -> Any:
    """The session of a branch. It is an `AsyncSession` for an asyncio engine."""
    options = {**options, "bind": engine}
    session: Any
    if branch.is_async:
        from ._asyncio import AsyncBranchSession

        session = AsyncBranchSession(sync_session_class=BranchSession, **options)
        inner = session.sync_session
    else:
        inner = session = BranchSession(**options)
    part, inner.branch = part_of(inner), branch
    part.is_explicit = True
    part.attach(_Explicit(inner, core, branch.is_async, part.detach))
    return session
