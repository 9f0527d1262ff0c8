"""Tells what a statement may leave behind in its transaction. What it does not know counts as a write."""

from __future__ import annotations

import re
from enum import IntEnum
from functools import lru_cache
from typing import NamedTuple

from .._core.postgres.branch import QUERIES
from .._core.text.statements import first_word, implicit_commit_in

_FIRST_WORD = re.compile(r"(?:[\s(]|/\*(?!M?!)[^*]*\*/|--[^\n]*\n)*(\w*)")
_READS = ("SELECT", "SHOW", "DESCRIBE", "VALUES", "PRAGMA", "WITH", "EXPLAIN")
_HOLDS = ("SET", "RESET", "LOCK", "SAVEPOINT", "RELEASE", "ROLLBACK")
_LOCKS = re.compile(
    r"\bFOR\s+(?:NO\s+KEY\s+|KEY\s+)?(?:UPDATE|SHARE)\b|\bLOCK\s+IN\b|advisory_|\b(?:set_config|get_lock)\b", re.IGNORECASE
)
_WRITES = re.compile(r"\b(?:INSERT|UPDATE|DELETE|MERGE|INTO|pg_notify)\b|;\s*\S", re.IGNORECASE)
_DEFINES = ("CREATE", "ALTER", "DROP", "TRUNCATE", "RENAME", "ANALYZE", "OPTIMIZE")
_BEGIN = re.compile(r"\s*(?:BEGIN|START)\b(?!\s+NOT\b)", re.IGNORECASE)
_ENDING = re.compile(r"\s*(?:COMMIT|END|ROLLBACK)\s*;?\s*", re.IGNORECASE)
_ONLY_AT_BEGIN = re.compile(
    r"(?:^|(?<=;))\s*(?:BEGIN|START|SET\s+(?:LOCAL\s+)?TRANSACTION)\b[\w\s,'-]*(?:;|$)", re.IGNORECASE
)
_MAX_CACHED_CHARACTERS = 8192

MYSQL = ("mysql", "mariadb")
MAY_HAVE_TABLE_LOCKS = "covenant_may_have_table_locks"
"""The key in a pooled connection's `info`. The locks of LOCK TABLES outlast a commit, and XA cannot start under them."""

SAVEPOINT = re.compile(r"(SAVEPOINT|RELEASE SAVEPOINT|ROLLBACK TO SAVEPOINT) (sa_savepoint_\d+)")
"""SQLAlchemy's own statements for `begin_nested`."""


class Trace(IntEnum):
    """What statements have left behind. `LOCKS` includes settings and savepoints."""

    NOTHING, READS, LOCKS, WRITES = range(4)


def _first_word(text: str) -> str:
    found = _FIRST_WORD.match(text)
    return found[1].upper() if found else ""


def trace_of(statement: object) -> Trace:
    """What a statement may leave behind, apart from what the application's own functions do."""
    if not isinstance(statement, str) or (first := _first_word(statement)) not in (*_READS, *_HOLDS):
        return Trace.WRITES
    rest, locks = _LOCKS.subn(" ", statement)
    if _WRITES.search(rest):
        return Trace.WRITES
    return Trace.LOCKS if locks or first in _HOLDS else Trace.READS


class Query(NamedTuple):
    """A single statement for PostgreSQL that takes the snapshot, and can end neither a transaction nor a savepoint."""

    trace: Trace
    changes_rows: bool


def _query_in(text: str) -> Query | None:
    if ";" in text or (word := first_word(text)) not in QUERIES:
        return None
    return Query(trace_of(text), word in ("INSERT", "UPDATE", "DELETE"))


_known_query_in = lru_cache(512)(_query_in)


def query_in(statement: object) -> Query | None:
    """What is known about a statement, if it is such a query."""
    if not isinstance(statement, str):
        return None
    return _known_query_in(statement) if len(statement) <= _MAX_CACHED_CHARACTERS else _query_in(statement)


def for_a_second_begin(statement: str) -> str | None:
    """What is sent of a listener's statement in a transaction that has had its options and its temporary tables already."""
    rest = _ONLY_AT_BEGIN.sub("", statement)
    return None if is_definition(rest) or not rest.strip() else rest


def is_definition(statement: object) -> bool:
    """Whether MySQL and MariaDB commit before and after it."""
    return isinstance(statement, str) and _first_word(statement) in _DEFINES


def ending_of(statement: object, dialect: str) -> str | None:
    """The first word of a statement that ends its transaction."""
    if not isinstance(statement, str):
        return None
    if dialect in MYSQL:
        if (keyword := implicit_commit_in(statement)) not in ("", "UNLOCK"):
            return keyword
        if _BEGIN.match(statement):
            return _first_word(statement)
    return _first_word(statement) if _ENDING.fullmatch(statement) else None
