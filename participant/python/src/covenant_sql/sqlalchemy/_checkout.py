"""Checks out a router's own connection from the pool, applies its options, and tells what state it is in."""

from collections.abc import Callable
from typing import Any

from sqlalchemy.engine import Engine
from sqlalchemy.pool import SingletonThreadPool, StaticPool

from .._core.branch.failures import code_of_connecting
from .._core.branch.sources import Lease
from .._core.mysql.locked import holds_table_locks
from ..errors import Misuse
from ._engines import GIVEN, wait
from ._seats import Seating
from ._statements import MAY_HAVE_TABLE_LOCKS, Trace


class Checkout:
    def __init__(self, engine: Engine) -> None:
        self._engine, self._given = engine, GIVEN[engine.dialect]
        self.dialect = engine.dialect
        self.seating = Seating(engine)
        self._own: Any = None
        self._is_lent = self._is_closed = self._is_configuring = self._is_enclosing = False
        self._trace = Trace.NOTHING
        """What its statements outside any branch have left in its own connection."""
        self._options: dict[str, Any] = {}
        self._settings: list[Callable[[], None]] = []

    def _checked_out(self) -> Any:
        if self._own is None:
            try:
                self._own = self._engine.pool.connect()
            except Exception as error:
                self._report(code_of_connecting(error))
                raise
            for setting in self._settings:
                self._set(setting)
        return self._own

    def _report(self, code: str) -> None:
        raise NotImplementedError

    def configure(self, options: Any, setting: Callable[[], None]) -> None:
        """Applies options such as the isolation level to its own connection, and never to an open branch."""
        if self._is_lent and options.keys() - {"logging_token"}:
            raise self._options_too_late()
        self._options.update(options)
        self._settings.append(setting)
        if self._own is not None:
            self._set(setting)

    def _set(self, setting: Callable[[], None]) -> None:
        self._is_configuring = True
        try:
            setting()
        finally:
            self._is_configuring = False

    def _options_too_late(self) -> Misuse:
        why = f"the transaction has begun in {self._given.name} with another isolation level, access mode or other option"
        return Misuse("OTHER_OPTIONS", f"{why}; set them on the engine, or before the transaction's first statement there")

    def is_read_only(self) -> bool:
        """Whether PostgreSQL is to refuse its writes."""
        return bool(self._options.get("postgresql_readonly"))

    def level(self) -> str:
        """Its isolation level."""
        level = self._options.get("isolation_level") or self.dialect.default_isolation_level
        return str(level).replace("_", " ").upper()

    def database(self) -> str:
        return self._engine.url.database or ""

    def is_autocommit(self) -> bool:
        """Whether the application has asked that each statement commit by itself."""
        if "isolation_level" in self._options or self._own is None or self._is_lent:
            return self.level() == "AUTOCOMMIT"
        if self.dialect.name == "sqlite":
            return self._own.dbapi_connection.isolation_level is None
        asked = getattr(self._own.driver_connection, "get_autocommit", None)
        return bool(asked() if asked else self._own.dbapi_connection.autocommit)

    def is_begun_manually(self, statement: object) -> bool:
        """Whether the application sends BEGIN itself, as SQLAlchemy's manual advises for SQLite."""
        is_begin = isinstance(statement, str) and statement.lstrip().upper().startswith("BEGIN")
        return self.dialect.name == "sqlite" and (is_begin or bool(self._checked_out().driver_connection.in_transaction))

    def is_everyones(self) -> bool:
        """Whether the pool gives all sessions one connection to SQLite, as it must for a database in memory."""
        return self.dialect.name == "sqlite" and isinstance(self._engine.pool, StaticPool | SingletonThreadPool)

    def has_table_locks(self) -> bool:
        """Whether its own connection holds locks of MySQL's LOCK TABLES."""
        if self._own is None or not self._own.info.get(MAY_HAVE_TABLE_LOCKS):
            return False
        driver = Lease(self._own.driver_connection).driver
        holds: bool = wait(driver.is_async, lambda _: holds_table_locks(driver))
        self._own.info[MAY_HAVE_TABLE_LOCKS] = holds
        return holds

    def has_earlier_work(self) -> bool:
        """Whether something would be lost or weakened if its transaction outside the branch ended now."""
        has_snapshot = self.dialect.name == "postgresql" or self.level() == "SERIALIZABLE"
        is_strict = has_snapshot and self.level() in ("REPEATABLE READ", "SERIALIZABLE")
        return self._trace > (Trace.NOTHING if is_strict else Trace.READS) and not self._is_enclosing

    def commits_apart(self) -> Misuse:
        """The error for a session's changes that only this connection's own transaction could commit."""
        why = f"the connection to {self._given.name} has its own transaction, so the session's work cannot commit together"
        ways_out = "do all of it in `with covenant.transaction()`, or in `with covenant_sql.outside()` to commit separately"
        return Misuse("BEGAN_EARLIER", f"{why}; {ways_out}")

    @property
    def is_valid(self) -> bool:
        return not self._is_closed and (self._own is None or bool(self._own.is_valid))

    def _release(self, was_reset: bool = False) -> None:
        own, self._own = self._own, None
        if own is not None:
            try:
                self.seating.give_back(own if own.is_valid else None)
                self.seating.release()
            finally:
                own._close_special(transaction_reset=was_reset)
