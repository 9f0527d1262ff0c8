"""Makes a backend of Django share its `atomic` blocks with the other aliases of its thread.

Django's `Atomic` keeps its state in attributes of the alias's connection. While a span is open, every alias shows the
attributes of the one that opened it. So `Atomic` and the ORM see a single connection, and keep their own rules.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import cache
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error, OperationalError, connections
from django.db.backends.utils import debug_transaction
from django.db.transaction import TransactionManagementError

from covenant_client.waiting import block

from .._core.branch import Branch
from .._core.mysql import AGENT_TABLES
from .._core.settings import Effect, Server
from .._drivers import MysqlDriver
from .._versions import check
from ..errors import Aborted, marked
from ..errors import Error as CovenantError
from . import _cursors, _raw
from ._notes import Notes
from ._outside import StandIn
from ._settings import check_drivers, forget_test, name_of, note_alias, report_no_connection, transaction_for_block
from ._span import Span, django_errors, slot_here

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper as _Base
else:
    _Base = object

_SHARED = ("in_atomic_block", "atomic_blocks", "savepoint_ids", "commit_on_exit", "needs_rollback", "rollback_exc")
_RESET_AT_END = (
    "in_atomic_block",
    "needs_rollback",
    "errors_occurred",
    "run_on_commit",
    "run_commit_hooks_on_set_autocommit_on",
)
_NO_SAVEPOINT = "covenant"
"""Stands in for the savepoint of a block that has none, so that Django reports how the block ends."""


class _Blocks(list[Any]):
    """Django tells a backend nothing about an `atomic` block, except by adding it to this list and removing it."""

    def __init__(self, wrapper: CovenantMixin) -> None:
        self._wrapper = wrapper

    def append(self, atomic: Any) -> None:
        super().append(atomic)
        self._wrapper._entered(atomic)

    def pop(self, index: Any = -1) -> Any:
        self._wrapper._leaving(atomic := super().pop(index))
        return atomic


@cache
def _counted(base: Any) -> type:
    def enter(editor: Any) -> Any:
        entered = base.__enter__(editor)
        editor.connection.editors += 1
        return entered

    def leave(editor: Any, *error: object) -> Any:
        editor.connection.editors -= 1
        return base.__exit__(editor, *error)

    return type(base.__name__, (base,), {"__enter__": enter, "__exit__": leave})


@cache
def _server_of(alias: str, vendor: str) -> Server:
    return Server(vendor == "mysql")


class CovenantMixin(_Base):
    """Put it before the `DatabaseWrapper` of any backend that is built on Django's for PostgreSQL or MySQL."""

    branch: Branch | None = None
    is_aside = True
    """Django is looking after the connection itself, which is no part of a transaction."""
    _is_registered = False
    _chosen_name = ""
    _is_told = is_making_cursor = False
    stand_in: StandIn | None = None
    """It is set inside `outside()`."""

    def __init__(self, settings_dict: dict[str, Any], *arguments: Any, **named: Any) -> None:
        check("django")
        check_drivers(self)
        super().__init__(settings_dict, *arguments, **named)
        note_alias(self.alias, settings_dict)
        before = set(vars(self))
        self.covenant_server = _server_of(self.alias, self.vendor)
        self.effects: set[Effect] = set()
        """What the application's own statements may have done to the settings of its connection."""
        self.tenant_notes = Notes(self.covenant_server, self.effects)
        self.slot, self.atomic_blocks, self._thread = slot_here(), _Blocks(self), threading.get_ident()
        self.may_have_table_locks = False
        """Its connection has run a statement such as MySQL's LOCK TABLES, whose locks outlast a commit."""
        self.editors = 0
        """How many schema editors are open. A migration on MySQL is not atomic, so other aliases may follow its DDL."""
        self.slot.wrappers.add(self)
        self._watch_commands()
        _cursors.install()
        self.is_aside = False
        self.covenant_attributes = (vars(self).keys() - before) | vars(CovenantMixin).keys()
        if self.slot.span and self.alias in connections.settings:
            self.slot.span.levels.add(self.alias)

    @property
    def covenant_name(self) -> str:
        """The name of its database at the coordinator."""
        return self._chosen_name or name_of(self.alias, self.settings_dict)

    @covenant_name.setter
    def covenant_name(self, name: str) -> None:
        self._chosen_name = name

    def _watch_commands(self) -> None:
        list_tables, flush = self.introspection.get_table_list, self.ops.execute_sql_flush

        def get_table_list(cursor: Any) -> list[Any]:
            return [table for table in list_tables(cursor) if self.vendor != "mysql" or table.name not in AGENT_TABLES]

        def execute_sql_flush(statements: Any) -> None:
            flush(statements)
            forget_test()

        vars(self.introspection)["get_table_list"] = get_table_list
        vars(self.ops)["execute_sql_flush"] = execute_sql_flush
        if self.vendor == "mysql":
            vars(self)["SchemaEditorClass"] = _counted(self.SchemaEditorClass)

    def takes_part(self) -> bool:
        """Whether it is the alias's connection. A copy is made on purpose, to work separately."""
        if not (self._is_registered or self.is_aside):
            self._is_registered = getattr(vars(connections)["_connections"], self.alias, None) is self
        return self._is_registered and not self.is_aside

    def span(self) -> Span | None:
        """The open span, if this connection is subject to it."""
        return span if not self.is_aside and (span := self.slot.active()) and self.takes_part() else None

    def is_in_test_case(self) -> bool:
        """Whether a `TestCase` has a transaction of its own on this connection."""
        return any(atomic._from_testcase for atomic in vars(self)["atomic_blocks"][:1])

    @contextmanager
    def aside(self) -> Iterator[None]:
        """Lets the connection work as in plain Django for a block."""
        before, self.is_aside = self.is_aside, True
        try:
            yield
        finally:
            self.is_aside = before

    def tell_backend(self, method: str, *arguments: str) -> None:
        """Calls `commit`, `rollback` or `savepoint_rollback` for what the transaction has done itself. Nothing is sent.

        A backend overrides them to forget what it has set on the connection, as that of django-tenants does.
        """
        kept = {name: vars(self)[name] for name in _RESET_AT_END}
        # Django's own checks are about the application's calls.
        vars(self).update(in_atomic_block=False)
        self.inc_thread_sharing()
        try:
            with self.aside(), self._sending_nothing():
                getattr(self, method)(*arguments)
        finally:
            self.dec_thread_sharing()
            vars(self).update(kept)

    @contextmanager
    def _sending_nothing(self) -> Iterator[None]:
        before, self._is_told = self._is_told, True
        try:
            yield
        finally:
            self._is_told = before

    def _savepoint_allowed(self) -> bool:
        return not self._is_told and super()._savepoint_allowed()  # type: ignore[misc]

    def _join(self) -> None:
        # Django refuses the next statement anyway if the block must be rolled back.
        if (span := self.span()) and not span.marks.is_set():
            with django_errors():
                span.join(self)

    # The connection

    def watch_driver(self) -> None:
        """Makes the alias join before anything is sent on the driver's connection."""
        raw = self.connection

        def join() -> bool:
            is_due = not self.branch and self.connection is raw and self._thread == threading.get_ident()
            if span := is_due and self.span():
                if any(one.raw is raw and one.lease for one in list(span.core.branches.values())):
                    # The library's own statements are opening the branch.
                    return False
                with django_errors():
                    span.join(self)
            # Whoever counts as a user of the branch shows it the statement.
            if (branch := self.branch) and not branch.is_used():
                if self.slot.span:
                    self.slot.span.note_change(self.alias)
                branch.expose()
                with django_errors():
                    block(branch.catch_up())
            return bool(span)

        _raw.watch(raw, join)

    def get_connection_params(self) -> dict[str, Any]:
        """As in Django."""
        given = super().get_connection_params()
        if extensions := getattr(getattr(self, "Database", None), "extensions", None):
            base = given.get("connection_factory", extensions.connection)
            given["connection_factory"] = _raw.psycopg2_connection(base, extensions.cursor)
        return given

    def check_settings(self) -> None:
        """As in Django."""
        super().check_settings()
        if not self.settings_dict["AUTOCOMMIT"]:
            raise ImproperlyConfigured(f"Covenant needs AUTOCOMMIT for the alias {self.alias!r}; use atomic blocks instead.")

    def connect(self) -> None:
        """As in Django, which resets the attributes that other aliases may be using."""
        span = self.span()
        kept = {name: vars(self)[name] for name in _SHARED} if span and span.leader is self else {}
        try:
            with self.aside():
                super().connect()
            self.effects.clear()
            self.tenant_notes = Notes(self.covenant_server, self.effects)
            self.watch_driver()
            if self.stand_in:
                self.stand_in.connected()
        except BaseException:
            if self.stand_in:
                self.drop_connection()
            raise
        finally:
            vars(self).update({"atomic_blocks": _Blocks(self), **kept})

    @contextmanager
    def temporary_connection(self) -> Iterator[Any]:
        """As in Django, which asks for the server's version with it. That must neither join nor close a transaction."""
        with nullcontext() if self.branch else self.aside(), super().temporary_connection() as cursor:
            yield cursor

    def _cursor(self, name: str | None = None) -> Any:
        # A named cursor may be declared before the alias joins.
        if not name:
            self._join()
        before, self.is_making_cursor = self.is_making_cursor, True
        try:
            return super()._cursor(name)  # type: ignore[misc]
        finally:
            self.is_making_cursor = before

    def close_if_unusable_or_obsolete(self) -> None:
        """As in Django. A request may begin inside its caller's transaction, which this alias has not joined yet."""
        span = self.span()
        with self.aside() if span and not (span.leader or self.branch) else nullcontext():
            super().close_if_unusable_or_obsolete()

    def close(self) -> None:
        """As in Django. If the alias has joined, the whole transaction fails."""
        self.validate_thread_sharing()
        span, branch = self.span(), self.branch
        is_shared = span and span.leader is self and self.in_atomic_block and span.loses_others(self.alias, is_whole=True)
        if state := branch.state if branch else span.core.state if span and is_shared else None:
            why = f"the connection of the alias {self.alias!r} was closed inside the transaction"
            state.fail(marked(Aborted("CONNECTION_LOST", why), "DATABASE_UNREACHABLE"))
        if branch:
            block(branch.give_back())
        if is_shared:
            # Django would end the block without an exception.
            self.drop_connection()
            return
        if span and self in span.manual and not self.in_atomic_block:
            span.manual.remove(self)
            if not span.manual:
                span.close()
        with nullcontext() if span and span.leader is self else self.aside():
            super().close()

    def drop_connection(self) -> None:
        """Forgets a connection that is of no further use, in any thread."""
        with suppress(Error):
            self._close()  # type: ignore[attr-defined]
        self.connection = None
        self.tell_backend("rollback")

    # The begin and the end

    def _open_span(self) -> Span:
        tx, span = transaction_for_block(), Span(self.slot, self)
        span.begin(tx)
        return span

    def _entered(self, atomic: Any) -> None:
        span, blocks, alias = self.slot.span, vars(self)["atomic_blocks"], atomic.using or DEFAULT_DB_ALIAS
        if not self.takes_part():
            return
        if atomic._from_testcase:
            if span and len(blocks) == 1 and not span.manual:
                span.close()
                self._set_autocommit(False)  # type: ignore[attr-defined]
        elif not span and self.is_in_test_case() and not self.needs_rollback:
            # This would be the outermost block if there were no test.
            span = self._open_span()
            span.depth = len(blocks) - 1
            span.boundary = self.savepoint_ids[-1] = self.savepoint_ids[-1] or _NO_SAVEPOINT
        elif span and not (atomic.savepoint or span.marks.is_set()) and not span.has_block(alias, but_last=True):
            # In Django this block is the alias's outermost one, and fails alone. Without the savepoint it fails all.
            with suppress(Error, CovenantError):
                self.savepoint_ids[-1] = span.set_savepoint(None)

    def _leaving(self, atomic: Any) -> None:
        span = self.slot.span
        if atomic._from_testcase:
            forget_test()
        elif span and span.leader is self and self.closed_in_transaction and len(self.atomic_blocks) == span.depth:
            # Django calls nothing else then.
            span.close()

    def get_autocommit(self) -> bool:
        """As in Django. An `atomic` block connects here, before it has a transaction."""
        try:
            return not self.span() and super().get_autocommit()
        except OperationalError as error:
            if self.takes_part():
                report_no_connection(self.covenant_name, error)
            raise

    def set_autocommit(self, autocommit: bool, force_begin_transaction_with_broken_autocommit: bool = False) -> None:
        """As in Django. The outermost `atomic` block calls it too, and only that gives the second argument."""
        span = self.span()
        if not span and (autocommit or not self.takes_part()):
            super().set_autocommit(autocommit, force_begin_transaction_with_broken_autocommit)
            return
        self.validate_no_atomic_block()
        if span and autocommit:
            self._resume_autocommit(span)
            return
        self.close_if_health_check_failed()
        self.ensure_connection()
        with debug_transaction(self, "BEGIN"):
            span = span or self._open_span()
        self.autocommit = False
        if not force_begin_transaction_with_broken_autocommit:
            span.manual.add(self)

    def _resume_autocommit(self, span: Span) -> None:
        if span.manual == {self} and span.branches():
            if not all(isinstance(branch.driver, MysqlDriver) for branch in span.branches()):
                raise TransactionManagementError("Call commit() or rollback() before you turn autocommit on again.")
            self.commit()
        span.manual.discard(self)
        self.autocommit = True
        if not span.manual:
            span.close()
            self.run_on_commit, self.run_commit_hooks_on_set_autocommit_on = span.due, False
            try:
                self.run_and_clear_commit_hooks()
            except Exception as error:
                marked(error, "CALLBACK_FAILED", "partial")
                raise

    def _end(self, span: Span, statement: str) -> None:
        try:
            with debug_transaction(self, statement):
                span.end(commit=statement == "COMMIT")
        finally:
            if span.manual and span.core.state.has_ended:
                span.begin_next(transaction_for_block())

    def _commit(self) -> None:
        if not self._is_told:
            self._end(span, "COMMIT") if (span := self.span()) else super()._commit()  # type: ignore[misc]

    def _rollback(self) -> None:
        if not self._is_told:
            self._end(span, "ROLLBACK") if (span := self.span()) else super()._rollback()  # type: ignore[misc]

    def on_commit(self, func: Callable[[], object], robust: bool = False) -> None:
        """As in Django. The callbacks of all aliases run after the global commit, in the order in which they came."""
        if (span := self.span()) and self.in_atomic_block and callable(func):
            span.on_commit(self, func, robust)
        else:
            super().on_commit(func, robust)

    # Errors that the application has caught

    def _set_flag(self, name: str, value: Any) -> None:
        if not (span := self.span()):
            vars(self)[name] = value
        elif name == "needs_rollback" and value and not self.closed_in_transaction:
            span.marks.after_error(self.alias, span.loses_others(self.alias))
        elif name == "rollback_exc" and value and not span.has_block(self.alias):
            # Django sets this directly after the mark, and only for work that would have run in autocommit mode.
            span.marks.take_back()
        else:
            span.flags[name] = value

    def get_rollback(self) -> bool:
        """As in Django."""
        return super().get_rollback() or bool((span := self.span()) and span.marks.is_set())

    def set_rollback(self, rollback: bool) -> None:
        """As in Django, for all aliases."""
        super().set_rollback(rollback)
        if span := self.span():
            span.set_rollback(self.alias, rollback)

    def validate_no_broken_transaction(self) -> None:
        """As in Django."""
        super().validate_no_broken_transaction()
        if span := self.span():
            span.check_marks()

    # Savepoints

    def savepoint(self) -> str | None:
        """As in Django, on all aliases."""
        if not (span := self.span()):
            return super().savepoint()
        self.validate_thread_sharing()
        if span.marks.is_hidden():
            # Django sets none either in a block that it knows to be marked.
            return None
        self.validate_no_broken_transaction()
        if span.is_enclosed:
            # A test may count the queries of a block that runs none of its own.
            self._join()
        return span.set_savepoint(self)

    def _end_savepoint(self, sid: str, keep: bool) -> bool:
        """Says whether Django itself must still end it."""
        if (span := self.span()) and sid != span.boundary:
            self.validate_thread_sharing()
            if keep or not span.marks.is_hidden():
                self.validate_no_broken_transaction()
            (span.release if keep else span.roll_back_to)(sid, self)
            return False
        if span:
            try:
                span.end(commit=keep)
            finally:
                span.close()
        return sid != _NO_SAVEPOINT

    def savepoint_commit(self, sid: str) -> None:
        """As in Django, on all aliases."""
        with nullcontext() if self._end_savepoint(sid, keep=True) else self._sending_nothing():
            super().savepoint_commit(sid)

    def savepoint_rollback(self, sid: str) -> None:
        """As in Django, on all aliases."""
        with nullcontext() if self._end_savepoint(sid, keep=False) else self._sending_nothing():
            super().savepoint_rollback(sid)


def _shared(name: str) -> property:
    def flags(wrapper: CovenantMixin) -> dict[str, Any]:
        return span.flags if (span := wrapper.span()) else vars(wrapper)

    return property(lambda wrapper: flags(wrapper)[name], lambda wrapper, value: wrapper._set_flag(name, value))


for _name in _SHARED:
    setattr(CovenantMixin, _name, _shared(_name))
