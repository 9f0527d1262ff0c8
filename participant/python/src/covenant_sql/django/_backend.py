"""Makes a backend of Django share its `atomic` blocks with the other aliases of its thread.

Django's `Atomic` keeps its state in attributes of the alias's connection. During a `ThreadTransaction`, every alias shows
the attributes of the one that began it. So `Atomic` and the ORM see a single connection, and keep their own rules.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import cache
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error, OperationalError, connections
from django.db.backends.utils import debug_transaction
from django.db.transaction import TransactionManagementError

from covenant_client.waiting import block

from .._core.branch.base import Branch
from .._core.mysql.branch import AGENT_TABLES
from .._core.settings.server import Server
from .._drivers import MysqlDriver
from .._versions import check
from ..errors import Aborted, marked
from ..errors import Error as CovenantError
from . import _cursors, _raw
from ._inner_blocks import NO_SAVEPOINT, InnerBlocks
from ._notes import Notes
from ._outside import StandIn
from ._settings import check_drivers, forget_test, name_of, note_alias, report_no_connection, transaction_for_block
from ._transaction import ThreadTransaction, django_errors, slot_here

_SHARED = ("in_atomic_block", "atomic_blocks", "savepoint_ids", "commit_on_exit", "needs_rollback", "rollback_exc")
_RESET_AT_END = (
    "in_atomic_block",
    "needs_rollback",
    "errors_occurred",
    "run_on_commit",
    "run_commit_hooks_on_set_autocommit_on",
)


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


class CovenantMixin(InnerBlocks):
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
        self.tenant_notes = Notes(self.covenant_server)
        self.slot, self.atomic_blocks, self._thread = slot_here(), _Blocks(self), threading.get_ident()
        self.may_have_table_locks = False
        """Its connection has run a statement such as MySQL's LOCK TABLES, whose locks outlast a commit."""
        self.editors = 0
        """How many schema editors are open. A migration on MySQL is not atomic, so other aliases may follow its DDL."""
        self.slot.wrappers.add(self)
        self._watch_commands()
        _cursors.install()
        self.is_aside = False
        self.covenant_attributes = (vars(self).keys() - before) | vars(CovenantMixin).keys() | vars(InnerBlocks).keys()
        if self.slot.thread_tx and self.alias in connections.settings:
            self.slot.thread_tx.levels.add(self.alias)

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

    def span(self) -> ThreadTransaction | None:
        """The thread's open transaction, if this connection is subject to it."""
        return thread_tx if not self.is_aside and (thread_tx := self.slot.active()) and self.takes_part() else None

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
        if (thread_tx := self.span()) and not thread_tx.rollback_flags.is_set():
            with django_errors():
                thread_tx.join(self)

    # The connection

    def watch_driver(self) -> None:
        """Makes the alias join before anything is sent on the driver's connection."""
        raw = self.connection

        def join() -> bool:
            is_due = not self.branch and self.connection is raw and self._thread == threading.get_ident()
            if thread_tx := is_due and self.span():
                if any(one.raw is raw and one.lease for one in list(thread_tx.core.branches.values())):
                    # The library's own statements are opening the branch.
                    return False
                with django_errors():
                    thread_tx.join(self)
            # Whoever counts as a user of the branch shows it the statement.
            if (branch := self.branch) and not branch.is_used():
                if self.slot.thread_tx:
                    self.slot.thread_tx.note_change(self.alias)
                branch.expose()
                with django_errors():
                    block(branch.catch_up())
            return bool(thread_tx)

        _raw.watch(raw, join)

    def get_connection_params(self) -> dict[str, Any]:
        given = super().get_connection_params()
        if extensions := getattr(getattr(self, "Database", None), "extensions", None):
            base = given.get("connection_factory", extensions.connection)
            given["connection_factory"] = _raw.psycopg2_connection(base, extensions.cursor)
        return given

    def check_settings(self) -> None:
        super().check_settings()
        if not self.settings_dict["AUTOCOMMIT"]:
            raise ImproperlyConfigured(f"Covenant needs AUTOCOMMIT for the alias {self.alias!r}; use atomic blocks instead.")

    def connect(self) -> None:
        """As in Django, which resets the attributes that other aliases may be using."""
        thread_tx = self.span()
        kept = {name: vars(self)[name] for name in _SHARED} if thread_tx and thread_tx.leader is self else {}
        try:
            with self.aside():
                super().connect()
            self.tenant_notes = Notes(self.covenant_server)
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
        thread_tx = self.span()
        with self.aside() if thread_tx and not (thread_tx.leader or self.branch) else nullcontext():
            super().close_if_unusable_or_obsolete()

    def close(self) -> None:
        """As in Django. If the alias has joined, the whole transaction fails."""
        self.validate_thread_sharing()
        thread_tx, branch = self.span(), self.branch
        is_shared = (
            thread_tx
            and thread_tx.leader is self
            and self.in_atomic_block
            and thread_tx.loses_others(self.alias, is_whole=True)
        )
        if state := branch.state if branch else thread_tx.core.state if thread_tx and is_shared else None:
            why = f"the connection of the alias {self.alias!r} was closed inside the transaction"
            state.fail(marked(Aborted("CONNECTION_LOST", why), "DATABASE_UNREACHABLE"))
        if branch:
            block(branch.give_back())
        if is_shared:
            # Django would end the block without an exception.
            self.drop_connection()
            return
        if thread_tx and self in thread_tx.manual and not self.in_atomic_block:
            thread_tx.manual.remove(self)
            if not thread_tx.manual:
                thread_tx.close()
        with nullcontext() if thread_tx and thread_tx.leader is self else self.aside():
            super().close()

    def drop_connection(self) -> None:
        """Forgets a connection that is of no further use, in any thread."""
        with suppress(Error):
            self._close()  # type: ignore[attr-defined]
        self.connection = None
        self.tell_backend("rollback")

    # The begin and the end

    def _begin_thread_tx(self) -> ThreadTransaction:
        tx, thread_tx = transaction_for_block(), ThreadTransaction(self.slot, self)
        thread_tx.begin(tx)
        return thread_tx

    def _entered(self, atomic: Any) -> None:
        thread_tx, blocks, alias = self.slot.thread_tx, vars(self)["atomic_blocks"], atomic.using or DEFAULT_DB_ALIAS
        if not self.takes_part():
            return
        if atomic._from_testcase:
            if thread_tx and len(blocks) == 1 and not thread_tx.manual:
                thread_tx.close()
                self._set_autocommit(False)  # type: ignore[attr-defined]
        elif not thread_tx and self.is_in_test_case() and not self.needs_rollback:
            # This would be the outermost block if there were no test.
            thread_tx = self._begin_thread_tx()
            thread_tx.depth = len(blocks) - 1
            thread_tx.boundary = self.savepoint_ids[-1] = self.savepoint_ids[-1] or NO_SAVEPOINT
        elif (
            thread_tx
            and not (atomic.savepoint or thread_tx.rollback_flags.is_set())
            and not thread_tx.has_block(alias, but_last=True)
        ):
            # In Django this block is the alias's outermost one, and fails alone. Without the savepoint it fails all.
            with suppress(Error, CovenantError):
                self.savepoint_ids[-1] = thread_tx.set_savepoint(None)

    def _leaving(self, atomic: Any) -> None:
        thread_tx = self.slot.thread_tx
        if atomic._from_testcase:
            forget_test()
        elif (
            thread_tx
            and thread_tx.leader is self
            and self.closed_in_transaction
            and len(self.atomic_blocks) == thread_tx.depth
        ):
            # Django calls nothing else then.
            thread_tx.close()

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
        thread_tx = self.span()
        if not thread_tx and (autocommit or not self.takes_part()):
            super().set_autocommit(autocommit, force_begin_transaction_with_broken_autocommit)
            return
        self.validate_no_atomic_block()
        if thread_tx and autocommit:
            self._resume_autocommit(thread_tx)
            return
        self.close_if_health_check_failed()
        self.ensure_connection()
        with debug_transaction(self, "BEGIN"):
            thread_tx = thread_tx or self._begin_thread_tx()
        self.autocommit = False
        if not force_begin_transaction_with_broken_autocommit:
            thread_tx.manual.add(self)

    def _resume_autocommit(self, thread_tx: ThreadTransaction) -> None:
        if thread_tx.manual == {self} and thread_tx.branches():
            if not all(isinstance(branch.driver, MysqlDriver) for branch in thread_tx.branches()):
                raise TransactionManagementError("Call commit() or rollback() before you turn autocommit on again.")
            self.commit()
        thread_tx.manual.discard(self)
        self.autocommit = True
        if not thread_tx.manual:
            thread_tx.close()
            self.run_on_commit, self.run_commit_hooks_on_set_autocommit_on = thread_tx.due, False
            try:
                self.run_and_clear_commit_hooks()
            except Exception as error:
                marked(error, "CALLBACK_FAILED", "partial")
                raise

    def _end(self, thread_tx: ThreadTransaction, statement: str) -> None:
        try:
            with debug_transaction(self, statement):
                thread_tx.end(commit=statement == "COMMIT")
        finally:
            if thread_tx.manual and thread_tx.core.state.has_ended:
                thread_tx.begin_next(transaction_for_block())

    def _commit(self) -> None:
        if not self._is_told:
            self._end(thread_tx, "COMMIT") if (thread_tx := self.span()) else super()._commit()  # type: ignore[misc]

    def _rollback(self) -> None:
        if not self._is_told:
            self._end(thread_tx, "ROLLBACK") if (thread_tx := self.span()) else super()._rollback()  # type: ignore[misc]

    def on_commit(self, func: Callable[[], object], robust: bool = False) -> None:
        """As in Django. The callbacks of all aliases run after the global commit, in the order in which they came."""
        if (thread_tx := self.span()) and self.in_atomic_block and callable(func):
            thread_tx.on_commit(self, func, robust)
        else:
            super().on_commit(func, robust)


def _shared(name: str) -> property:
    def flags(wrapper: CovenantMixin) -> dict[str, Any]:
        return thread_tx.flags if (thread_tx := wrapper.span()) else vars(wrapper)

    return property(lambda wrapper: flags(wrapper)[name], lambda wrapper, value: wrapper._set_flag(name, value))


for _name in _SHARED:
    setattr(CovenantMixin, _name, _shared(_name))
