"""Binds SQLAlchemy's session for asyncio to a branch. It is a module of its own because it needs greenlet."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from sqlalchemy.ext.asyncio import AsyncSession


class AsyncBranchSession(AsyncSession):
    """Its transaction does not commit while one of its calls has yet to be awaited."""

    sync_session: Any

    async def __aexit__(self, kind: Any, error: Any, traceback: Any) -> None:
        self.sync_session.leave(error)
        await super().__aexit__(kind, error, traceback)


def _counted(method: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments, **named: self.sync_session.branch.awaited(method(self, *arguments, **named))


for _name, _method in vars(AsyncSession).items():
    if inspect.iscoroutinefunction(_method) and not _name.startswith("_"):
        setattr(AsyncBranchSession, _name, _counted(_method))
