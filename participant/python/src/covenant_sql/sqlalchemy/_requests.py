"""Keeps a session usable for a stream or a background task, when its dependency of FastAPI ends before the response."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from sqlalchemy.orm import Session
from sqlalchemy.util import ScopedRegistry

from covenant_client.waiting import ASYNCIO

from .._fastapi.requests import ending
from .._patches import around
from ._engines import GIVEN
from ._members import call, dialects_of
from ._sessions import Part, known_part, part_of


def _part(session: Session) -> Part | None:
    # The session may have its first use after its dependency has ended.
    if not known_part(session) and (dialect := next((one for one in dialects_of(session) if one in GIVEN), None)):
        part_of(session).is_async = dialect.is_async
    return part if (part := known_part(session)) and not part.is_explicit else None


async def _commit(session: Session, is_async: bool) -> None:
    if session.in_transaction():
        await call(is_async, ASYNCIO, session.commit)


def note_commit(session: Session) -> None:
    """In FastAPI's own order this commit would include the later work, so that gets one too."""
    if (request := ending()) and (part := _part(session)):
        request.note_commit(part, partial(_commit, session, part.is_async))


def postpone_close(session: Session, close: Callable[[], None]) -> bool:
    """Has the session closed after the response, and says whether it stays open until then."""
    if not ((request := ending()) and (part := _part(session))):
        return False
    request.closes[part] = partial(call, part.is_async, ASYNCIO, close)
    if request.has_block and not request.is_in_block():
        # The end of the block was this session's commit.
        note_commit(session)
    return not (part.joined or request.is_complete)


@around(ScopedRegistry, "clear", why="after remove(), a background task would get a new session that nothing commits")
def _clear(method: Any, registry: ScopedRegistry[Any]) -> None:
    if (request := ending()) and not request.is_complete and registry.has():
        session = getattr(registry(), "sync_session", registry())
        if isinstance(session, Session) and known_part(session) in request.closes:
            request.afterwards.callback(registry.registry.pop, registry.scopefunc(), None)
            return
    method(registry)
