"""Sees each statement of Django before it is sent, and lets it join, refuses it, or reports that it works outside.

Django's `execute_wrappers` belong to one connection of one thread, and miss COPY and procedures. A connection with Django's
own backend may also exist in any thread before Covenant learns of it. So the cursor's class is wrapped instead.
"""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Callable
from contextlib import closing, nullcontext, suppress
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from django.core.signals import request_started
from django.db import Error as DjangoError
from django.db.backends.utils import CursorWrapper

from covenant_client.waiting import BLOCKING, block

from .._core.branch.current import AFTER_ENTER, AROUND_OUTSIDE, Entry, enclosing
from .._core.branch.scope import tick
from .._core.branch.state import log
from .._core.mysql.branch import MysqlBranch
from .._core.mysql.locked import may_lock_tables
from .._core.settings.scanning import Scan
from .._core.text.statements import implicit_commit_in
from .._core.transaction.setup import Setup
from .._patches import around
from ..errors import Aborted, Misuse, SetupError, marked, reason_of
from . import _caches
from ._iterators import is_named, set_hold
from ._leases import AliasSource, refuse_if_bound
from ._outside import other_connections
from ._settings import follow_test_runner, transaction_for_block
from ._transaction import ThreadTransaction, django_errors, slot_here

ASK_TIMEOUT_S = 1.0
"""How long the coordinator is asked which database an alias with Django's own backend leads to."""

_DRIVERS_OWN = ("copy", "stream", "copy_expert", "copy_from", "copy_to")
_START = r"(?:\s|\(|/\*.*?\*/|--[^\n]*\n)*"
_READ = re.compile(
    rf"{_START}(?:SELECT|WITH|VALUES|TABLE|SHOW|DESC|DESCRIBE|EXPLAIN|SET|SAVEPOINT|RELEASE|ROLLBACK|PRAGMA|BEGIN)\b",
    re.I | re.S,
)
_LITERAL = re.compile(r"'[^']*'|\"[^\"]*\"|`[^`]*`|\bFOR\s+(?:NO\s+KEY\s+)?UPDATE\b", re.I)
_WRITE = re.compile(r"\b(?:INSERT|UPDATE|DELETE|MERGE|INTO)\b|;\s*\S", re.I)
_CALL = re.compile(rf"{_START}SELECT\s+(?:\*\s+FROM\s+)?[\w.]+\s*\((?!.*\bFROM\b)", re.I | re.S)
"""A query that only calls a function, which may write."""
_COMMIT = re.compile(r"\s*COMMIT\s*;?\s*", re.I)
_LOCKS = re.compile(r"\bFOR\s+(?:NO\s+KEY\s+|KEY\s+)?(?:UPDATE|SHARE)\b", re.I)
_IDENTITY = {
    "postgresql": "SELECT identity FROM covenant_agent.identity",
    "mysql": "SELECT LEFT(SHA2(CONCAT(seed, DATABASE()), 256), 32) FROM covenant_identity",
}

_warned: set[str] = set()
_names: WeakKeyDictionary[Setup, dict[str, str | None]] = WeakKeyDictionary()
"""The database of each `Covenant` that an alias leads to."""


def tell_caches(*_: object, **__: object) -> None:
    """Attaches the aliases to a `Covenant`'s own block at once, because a query cache acts before Django looks for it."""
    if _caches.installed():
        slot_here().active()


AROUND_OUTSIDE.append(other_connections)
AFTER_ENTER.append(tell_caches)
request_started.connect(tell_caches)


def before_transaction() -> None:
    """Runs at the begin of every transaction in a process that has imported Django's ORM."""
    install()
    follow_test_runner()


def install() -> None:
    """Wraps the cursor that logs queries, which has methods of its own once PostgreSQL's backend is loaded."""
    logged = getattr(sys.modules.get("django.db.backends.postgresql.base"), "CursorDebugWrapper", object)
    around(logged, *(vars(logged).keys() & _DRIVERS_OWN), why="execute_wrappers miss COPY")(_copy)


def _is_write(sql: object) -> bool:
    text = sql if isinstance(sql, str) else ""
    return not _READ.match(text) or bool(_WRITE.search(_LITERAL.sub("", text)))


def _thread_tx_for(wrapper: Any, sql: object) -> ThreadTransaction | None:
    """The transaction that a statement joins. It raises for a write outside the transaction of the calling code."""
    is_ours = hasattr(wrapper, "takes_part")
    if is_ours and wrapper.is_aside:
        return None
    thread_tx: ThreadTransaction | None = wrapper.span() if is_ours else None
    entry = thread_tx.inherited if thread_tx else enclosing()
    if entry and entry.is_binding() and _is_write(sql):
        if is_ours and wrapper.takes_part():
            refuse_if_bound(entry, wrapper.alias)
        else:
            _check_other_alias(entry, wrapper)
    return thread_tx


@around(CursorWrapper, "_execute", "_executemany", "callproc", why="execute_wrappers miss other threads and procedures")
def _statement(send: Callable[..., Any], cursor: Any, /, *arguments: Any, **named: Any) -> Any:
    sql = arguments[0] if send.__name__ != "callproc" else None
    wrapper = cursor.db
    if wrapper.vendor == "mysql" and may_lock_tables(sql):
        wrapper.may_have_table_locks = True
    thread_tx, sent = _thread_tx_for(wrapper, sql), _scanned(wrapper, sql, arguments)
    if not thread_tx:
        return _as_original(wrapper, sql, sent, lambda: send(cursor, *arguments, **named))
    try:
        wrapper.validate_no_broken_transaction()
        return _in_thread_tx(thread_tx, cursor, sql, sent, lambda on: send(on, *arguments, **named))
    except DjangoError as error:
        if wrapper.branch and (thread_tx.core.state.failure or wrapper.needs_rollback):
            wrapper.branch.lease.seat.refused(sent.found)
        if thread_tx.core.state.follows_part:
            marked(error, reason_of(error), "partial")
        raise


class _Sent(NamedTuple):
    text: str
    values: Any
    found: Scan


def _scanned(wrapper: Any, sql: object, arguments: tuple[Any, ...]) -> _Sent:
    if not hasattr(wrapper, "takes_part") or wrapper.is_aside:
        return _Sent("", None, Scan())
    # psycopg's composed statements are the usual way to put a name into SET.
    text = (
        sql.as_string(wrapper.connection) if hasattr(sql, "as_string") else str(sql or f"CALL {next(iter(arguments), '')}()")
    )
    sent = _Sent(text, values := arguments[1] if len(arguments) > 1 else None, wrapper.covenant_server.scan(text, values))
    # A backend repeats its own settings, on another connection and after a rollback.
    if not wrapper.is_making_cursor:
        wrapper.tenant_notes.add(sent.found)
    return sent


def _as_original(wrapper: Any, sql: object, sent: _Sent, send: Callable[[], Any]) -> Any:
    return stand_in.run(sql, sent.found, send) if (stand_in := getattr(wrapper, "stand_in", None)) else send()


def _in_thread_tx(thread_tx: ThreadTransaction, cursor: Any, sql: object, sent: _Sent, send: Callable[[Any], Any]) -> Any:
    wrapper = cursor.db
    # MySQL commits before DDL, and `flush` and migrations count on that.
    keyword = implicit_commit_in(sql) if wrapper.vendor == "mysql" else ""
    if is_aside := thread_tx.is_only(wrapper) and bool(keyword or (isinstance(sql, str) and _COMMIT.fullmatch(sql))):
        if keyword and isinstance(wrapper.branch, MysqlBranch):
            with wrapper.branch.trying():
                return _in_branch(thread_tx, cursor, sql, sent, send)
        thread_tx.commit_part(transaction_for_block(), is_change=keyword not in ("", "LOCK", "UNLOCK"))
    elif is_named(cursor):
        is_idle = not (thread_tx.has_block(wrapper.alias) or wrapper.branch or thread_tx.is_enclosed)
        is_aside = is_idle and not (_is_write(sql) or _LOCKS.search(str(sql)))
        set_hold(cursor, is_aside)
    if not is_aside:
        return _in_branch(thread_tx, cursor, sql, sent, send)
    with wrapper.aside():
        return _as_original(wrapper, sql, sent, lambda: send(cursor))


def _in_branch(thread_tx: ThreadTransaction, cursor: Any, sql: object, sent: _Sent, send: Callable[[Any], Any]) -> Any:
    wrapper = cursor.db
    is_write, is_alone = _is_write(sql), not thread_tx.has_block(wrapper.alias)
    if is_write:
        thread_tx.check_write(wrapper)
    with django_errors():
        joined = CursorWrapper(_Joined(cursor.cursor, thread_tx.join(wrapper), is_alone), wrapper)
        result = _as_original(
            wrapper, sql, sent, lambda: _compared(thread_tx, wrapper, sent, is_alone, lambda: send(joined))
        )
    if is_write or _CALL.match(str(sql)):
        thread_tx.note_change(wrapper.alias)
    if is_alone and is_named(cursor):
        thread_tx.iterators.add(cursor)
    return result


def _compared(thread_tx: ThreadTransaction, wrapper: Any, sent: _Sent, is_alone: bool, send: Callable[[], Any]) -> Any:
    """Sends a statement, unless it would get other settings than in Django. `is_alone` says that it would commit itself."""
    branch, began_at = wrapper.branch, tick()
    sharing, seat = branch.lease.seats, branch.lease.seat
    sharing.is_alone = wrapper is thread_tx.leader
    with branch.used(branch.state.root):
        if not wrapper.is_making_cursor:
            wrapper.tenant_notes.before(branch, sent.found)
        block(sharing.before(seat, sent.text, sent.values))
    try:
        return send()
    except DjangoError:
        sharing.failed()
        raise
    finally:
        if is_alone:
            sharing.end(seat, keep=True, since=began_at)


class _Joined:
    """Lies between Django's cursor and the driver's, so that the branch sees the driver's own errors."""

    def __init__(self, cursor: Any, branch: Any, is_alone: bool) -> None:
        self._cursor, self._branch, self._is_alone = cursor, branch, is_alone

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def send(sql: object, *arguments: Any) -> Any:
            branch, text = self._branch, "" if name == "callproc" else sql
            values = next(iter(arguments), None)
            with (
                branch.statement(text, name == "executemany", values),
                branch.alone(text) if self._is_alone else nullcontext(),
            ):
                return getattr(self._cursor, name)(sql, *arguments)

        return send


def _copy(send: Callable[..., Any], cursor: Any, /, *arguments: Any, **named: Any) -> Any:
    _before_copy(cursor.db, arguments)
    return send(cursor, *arguments, **named)


@around(CursorWrapper, "__getattr__", why="execute_wrappers miss COPY and streams")
def _attribute(get: Callable[..., Any], cursor: Any, name: str) -> Any:
    found = get(cursor, name)
    if name not in _DRIVERS_OWN:
        return found
    return functools.partial(_copy, lambda _, *arguments, **named: found(*arguments, **named), cursor)


def _before_copy(wrapper: Any, arguments: tuple[object, ...]) -> None:
    sql = arguments[0] if arguments else None
    is_export = isinstance(sql, str) and re.search(r"\bTO\s+STDOUT\b", sql, re.I) and not _WRITE.search(sql)
    if thread_tx := _thread_tx_for(wrapper, "SELECT" if is_export else sql):
        with django_errors():
            (branch := thread_tx.join(wrapper)).check()
            branch.expect(None)
            block(branch.make_ready())
            with branch.used(branch.state.root):
                block(wrapper.branch.lease.seats.before(wrapper.branch.lease.seat, "COPY", None))
    if stand_in := getattr(wrapper, "stand_in", None):
        stand_in.before_copy()


def _check_other_alias(entry: Entry, wrapper: Any) -> None:
    engine = f"covenant_sql.django.{wrapper.vendor}"
    on_purpose = "write in `with covenant_sql.outside()` to commit separately"
    if entry.state and not hasattr(wrapper, "takes_part") and (name := _name_in(entry.handle._core.setup, wrapper)):
        why = (
            f"Django's alias {wrapper.alias!r} would write to {name} outside the transaction, so the statement was not sent"
        )
        raise entry.state.fail(Misuse("NOT_JOINED", f"{why}; give that alias the ENGINE {engine}, or {on_purpose}"))
    if wrapper.alias not in _warned:
        _warned.add(wrapper.alias)
        way_out = f"give it the ENGINE {engine} to join, or {on_purpose}" if wrapper.vendor in _IDENTITY else on_purpose
        log.warning("a write to Django's alias %r is not part of the open transaction; %s", wrapper.alias, way_out)


def _name_in(setup: Setup, wrapper: Any) -> str | None:
    """The database that was given to a `Covenant` and that the alias leads to, whatever their addresses look like."""
    # A second alias for a database of the backend is Django's usual way to write outside a transaction on purpose.
    names = [name for name, source in setup.sources.items() if not isinstance(source, AliasSource)]
    known = _names.setdefault(setup, {})
    if names and wrapper.vendor in _IDENTITY and wrapper.alias not in known:
        if not (identity := _identity_of(wrapper)):
            known[wrapper.alias] = next((name for name in names if name == wrapper.settings_dict["NAME"]), None)
        else:
            try:
                known[wrapper.alias] = next((name for name in names if _agents_identity(setup, name) == identity), None)
            except Aborted:
                return "a database that has an agent"
    return known.get(wrapper.alias)


def _agents_identity(setup: Setup, name: str) -> str | None:
    with suppress(SetupError):
        return block(setup.directory.look_up(BLOCKING, name, ASK_TIMEOUT_S)).identity
    return None


def _identity_of(wrapper: Any) -> str | None:
    # An error would fail a transaction that the alias's own connection is in.
    with suppress(DjangoError), closing(wrapper.copy()) as copy, copy.cursor() as cursor:
        cursor.execute(_IDENTITY[wrapper.vendor])
        return next((str(row[0]) for row in cursor.fetchall()), None)
    return None
