"""Gives each `commit()` of a session in a block its own `after_commit`, once the block has committed.

Listeners of `before_commit` commonly leave notes for `after_commit` in the session's attributes or its `info`, and count on
that running before the next commit. So the notes of each commit are set aside, and are put back for its `after_commit`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from .._core.branch.scope import Scope

_ABSENT = object()
_COLLECTIONS = (list, dict, set, tuple)
_SQLALCHEMYS_OWN = frozenset((*vars(Session()), *dir(Session)))


class _Note(NamedTuple):
    place: dict[Any, Any]
    name: Any
    before: object
    value: object


class Commits:
    """The commits of one session whose `after_commit` is still due."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._due: list[tuple[Scope, list[_Note]]] = []
        self._notes: list[_Note] = []
        """What the listeners of the last commit have left."""

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Surrounds `before_commit` and the flush."""
        for note in self._notes:
            # `after_commit` would have emptied it, so the next listener must not add to it.
            if isinstance(note.value, _COLLECTIONS) and note.place.get(note.name) is note.value:
                if note.before is _ABSENT:
                    del note.place[note.name]
                else:
                    note.place[note.name] = note.before
        self._notes, session = [], self._session
        earlier = [(place, dict(place)) for place in (session.info, vars(session)) if session.dispatch.after_commit]
        yield
        self._notes = [
            _Note(place, name, before.get(name, _ABSENT), value)
            for place, before in earlier
            for name, value in place.items()
            if value is not before.get(name, _ABSENT) and (place is session.info or name not in _SQLALCHEMYS_OWN)
        ]

    def add(self, scope: Scope) -> None:
        """Records a commit in the root or in a child."""
        if self._session.dispatch.after_commit:
            self._due.append((scope, self._notes))

    def announce(self, commit: Callable[[], None]) -> None:
        """Runs `after_commit` for each commit that no child's abort has undone. `commit` runs it for the last one."""
        kept = [notes for scope, notes in self._due if not scope.is_dropped()]
        for number, notes in enumerate(kept, 1):
            for note in notes:
                note.place[note.name] = note.value
            if number < len(kept):
                self._session.dispatch.after_commit(self._session)
        commit()
