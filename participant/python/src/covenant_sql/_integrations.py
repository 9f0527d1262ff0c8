"""Connects the integrations to the core. None of them imports its framework before the application does."""

from __future__ import annotations

import sys

from ._core.branch.current import AFTER_ENTER
from ._core.branch.sources import Source
from ._core.transaction.lifecycle import BEFORE_TRANSACTION
from ._core.transaction.setup import AFTER_SETUP, FRAMEWORK_SOURCES
from ._drivers import is_a
from ._fastapi.requests import note_entered
from ._fastapi.solver import install


def _watch_django() -> None:
    if "django.db" in sys.modules:
        from .django._cursors import before_transaction

        before_transaction()


def _engine_source(name: str, given: object) -> Source | None:
    if not (is_a(given, "sqlalchemy.Engine") or is_a(given, "sqlalchemy.ext.asyncio.AsyncEngine")):
        return None
    # Importing it changes SQLAlchemy, once.
    from .sqlalchemy._hooks import watched_source

    return watched_source(name, given)


AFTER_SETUP.append(install)
AFTER_ENTER.append(note_entered)
BEFORE_TRANSACTION.append(_watch_django)
FRAMEWORK_SOURCES.append(_engine_source)
