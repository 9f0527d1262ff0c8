"""Gives the aliases other connections inside `outside()`, with the tenant that the application has chosen on their own."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import Any
from uuid import UUID

from django.conf import settings
from django.db import Error, connections

from covenant_client.waiting import BLOCKING, block

from .._core.branch.sources import Lease
from .._core.settings.scanning import Scan
from .._core.settings.server import Server, Settings, difference, other_settings
from .._drivers import Answer, PostgresDriver, Status
from ._caches import without_levels
from ._notes import about_tenants
from ._transaction import other_slot, slot_here

_INHERITED_FLAG = "covenant.inherited"
"""It ends together with the local settings, at the end of the transaction or at a rollback to a savepoint."""
_NEEDS_NO_TRANSACTION = ("25001", "2D000")
"""The errors of a statement such as VACUUM, and of a procedure that commits."""
_BEFORE_SNAPSHOT = re.compile(
    r"\s*(?:SET\s+(?:TRANSACTION|LOCAL\s+\w+_timeout)|BEGIN|START|COMMIT|ROLLBACK)\b", re.IGNORECASE
)


@contextmanager
def other_connections() -> Iterator[None]:
    """Gives the aliases new connections for a block, if their own are in a transaction."""
    slot = slot_here()
    # Another connection would not see the test's rows, and its own would outlive the test.
    if not settings.configured or slot.is_in_test_case() or not slot.active():
        yield
        return
    own = [wrapper for wrapper in connections.all(initialized_only=True) if wrapper in slot.wrappers]
    for wrapper in own:
        del connections[wrapper.alias]
    with ExitStack() as ending, other_slot() as inner:
        try:
            for wrapper in own:
                if wrapper.alias in connections.settings:
                    StandIn.make(wrapper)
            with without_levels():
                yield
        finally:
            added: list[Any] = [one for one in connections.all(initialized_only=True) if one in inner.wrappers]
            for other in added:
                del connections[other.alias]
                ending.callback(other.close)
                if other.stand_in:
                    ending.callback(other.stand_in.end)
            for wrapper in own:
                connections[wrapper.alias] = wrapper


@cache
def _djangos_own(kind: type) -> frozenset[str]:
    base = next(one for one in kind.__mro__ if one.__module__.startswith("django."))
    return frozenset((*dir(base), *vars(base({})), "isolation_level"))


def _choices_of(wrapper: Any) -> dict[str, object]:
    """What a backend or the application has noted on a wrapper. Any other object may belong to its connection."""
    known = _djangos_own(wrapper.__class__) | wrapper.covenant_attributes
    return {
        name: value
        for name, value in vars(wrapper).items()
        if name not in known and not callable(value)
        if isinstance(value, str | int | UUID | None) or "tenant" in name or "schema" in name
    }


def _run(wrapper: Any) -> Any:
    """Runs the library's statements, so that they neither make the alias join nor count as the application's."""

    async def run(sql: str) -> Answer:
        with wrapper.aside(), wrapper.wrap_database_errors:
            if not wrapper.branch:
                return await Lease(wrapper.connection).driver.run(sql)
            answer: Answer = await wrapper.branch.take_step(BLOCKING, lambda branch: branch.run_own(sql))
            return answer

    return run


def _kind_of(function: object) -> object:
    return getattr(function, "__code__", type(function))


def _status(wrapper: Any) -> Status | None:
    return driver.status() if isinstance(driver := Lease(wrapper.connection).driver, PostgresDriver) else None


class StandIn:
    """Ties the wrapper of `outside()` to the one in whose place it is."""

    def __init__(self, wrapper: Any, original: Any) -> None:
        self._wrapper, self._original, self._choices = wrapper, original, _choices_of(wrapper)
        self._server: Server = original.covenant_server
        self._undoing: Settings = {}
        self._local: Settings = {}
        """What is set for each statement. Behind a pooler, a lasting setting would reach other clients."""
        self._own: Settings = {}

    @staticmethod
    def make(original: Any) -> None:
        """Makes the alias's new wrapper, without a connection."""
        # All wrappers of an alias share the dictionary, in which a backend may note its tenant.
        noted = dict(original.settings_dict)
        wrapper: Any = connections[original.alias]
        original.settings_dict.update(noted)
        if type(wrapper) is type(original):
            vars(wrapper).update(_choices_of(original))
            wrapper.tell_backend("rollback")
            wrapper.stand_in = StandIn(wrapper, original)

    def _wanted(self) -> tuple[Settings, bool] | None:
        """The original's settings, if it has changed any, and whether they may be local."""
        original, notes = self._original, self._original.tenant_notes
        if not (original.connection and notes.kinds):
            return original.stand_in._wanted() if original.stand_in else None
        is_local = notes.kinds != {"lasting"}
        if _status(original) not in (Status.FAILED, Status.BUSY, Status.CLOSED):
            return self._read(original), is_local
        if notes.unread - {"call"}:
            way_out = "use outside() after the failed block has ended"
            raise other_settings(original.covenant_name, "a failed or busy block cannot be asked for its tenant", way_out)
        return (notes.known, is_local) if notes.known else None

    def _read(self, wrapper: Any) -> Settings:
        if branch := wrapper.branch:
            found = block(branch.take_step(BLOCKING, lambda one: one.read_settings(self._server)))
        else:
            found = block(self._server.read(_run(wrapper)))
        return about_tenants(found)

    def connected(self) -> None:
        """Gives the new connection the settings of the original."""
        # Those that a receiver of connection_created adds are there already.
        known = {_kind_of(one) for one in self._wrapper.execute_wrappers}
        self._wrapper.execute_wrappers[:0] = [one for one in self._original.execute_wrappers if _kind_of(one) not in known]
        if found := self._wanted():
            (wanted, is_local), own = found, self._read(self._wrapper)
            if is_local:
                self._own, self._local = own, difference(own, wanted)
            else:
                self._undoing = difference(wanted, own)
                block(self._server.write(_run(self._wrapper), difference(own, wanted), is_local=False))

    def run(self, sql: object, found: Scan, send: Callable[[], Any]) -> Any:
        """Sends a statement, after the alias has joined if it is in a block."""
        wrapper = self._wrapper
        gets_transaction = self._local and _status(wrapper) is Status.IDLE
        try:
            with self._with_local_settings(sql, found):
                return send()
        except Error as error:
            driver = Lease(wrapper.connection).driver if gets_transaction and wrapper.connection else None
            if not (
                isinstance(driver, PostgresDriver) and driver.report(error.__cause__ or error).state in _NEEDS_NO_TRANSACTION
            ):
                raise
        with self._with_lasting_settings():
            return send()

    @contextmanager
    def _with_lasting_settings(self) -> Iterator[None]:
        wrapper, run = self._wrapper, _run(self._wrapper)
        # A pooler tells the driver another process than the server's.
        is_direct = block(run("SELECT pg_backend_pid()")).rows[0][0] == wrapper.connection.info.backend_pid
        if not is_direct and self._local.keys() & {"search_path", "role"}:
            why = "the tenant is local; this statement allows no transaction, and a pooler would pass a lasting one on"
            raise other_settings(self._original.covenant_name, why, "run it after the block")
        own = self._read(wrapper)
        wanted = self._local if is_direct else {}
        block(self._server.write(run, wanted, is_local=False))
        try:
            yield
        finally:
            try:
                block(self._server.write(run, {name: own.get(name) for name in wanted}, is_local=False))
            except Error:
                Lease(wrapper.connection).driver.discard()

    @contextmanager
    def _with_local_settings(self, sql: object, found: Scan) -> Iterator[None]:
        wrapper, text = self._wrapper, sql if isinstance(sql, str) else ""
        self._local = {name: value for name, value in self._local.items() if found.sets.get(name, True)}
        if not self._local or _BEFORE_SNAPSHOT.match(text) or _status(wrapper) not in (Status.IDLE, Status.IN_TRANSACTION):
            yield
            return
        with ExitStack() as stack:
            run = _run(wrapper)
            if _status(wrapper) is Status.IDLE:
                block(run("BEGIN"))
                # After a failed statement this rolls back.
                stack.callback(block, run("COMMIT"))
            if not block(run(f"SELECT 1 WHERE current_setting('{_INHERITED_FLAG}', true) = 'on'")).rows:
                if wrapper.branch:
                    wrapper.branch.expect("SELECT")
                chosen = difference(self._own, self._read(wrapper))
                wanted = {name: value for name, value in self._local.items() if name not in chosen}
                block(self._server.write(run, {**wanted, _INHERITED_FLAG: "on"}, is_local=True))
            yield

    def before_copy(self) -> None:
        """A COPY or a stream outlasts its call, so only a block can give it local settings."""
        if self._local and not self._wrapper.branch:
            raise other_settings(
                self._original.covenant_name,
                "the tenant is local",
                "put the COPY in an atomic block",
            )
        with self._with_local_settings("", Scan()):
            pass

    def end(self) -> None:
        """Comes before the connection is closed, which may return it to a pool."""
        wrapper = self._wrapper
        changed = {name: value for name, value in _choices_of(wrapper).items() if value is not self._choices.get(name)}
        if changed:
            vars(self._original).update(changed)
            self._original.tell_backend("savepoint_rollback", "covenant")
        if self._undoing and wrapper.connection:
            try:
                block(self._server.write(_run(wrapper), self._undoing, is_local=False))
            except Error:
                Lease(wrapper.connection).driver.discard()
