"""Adapts the connections of mysqlclient, whose module is MySQLdb."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import MySQLdb
from MySQLdb.cursors import Cursor

from covenant_client.waiting import block

from . import Answer, MysqlDriver, Watcher, reported_to

_CONNECTION_ERRORS = (2006, 2013, 2055)
_IDLE_TOO_LONG = 4031
"""In MariaDB this number is an ordinary error."""


class MysqlClient(MysqlDriver):
    """Every statement passes `query`. Its answer may still fail in one of the methods that read it."""

    errors = (MySQLdb.MySQLError,)
    _is_broken = _has_unread_rows = False
    _may_have_more: Callable[[], bool] | None = None
    """It stands in for `more_results`, which came with mysqlclient 2.3. It is None once an answer is known to be read."""

    async def run(self, sql: str) -> Answer:
        cursor: Any = Cursor(self.raw)
        cursor.execute(sql)
        self._may_have_more = None
        return Answer(cursor.fetchall(), cursor.rowcount, self.raw.warning_count())

    def watch(self, watcher: Watcher) -> None:
        def watched(method: Callable[..., Any]) -> Callable[..., Any]:
            def call(*arguments: Any, **named: Any) -> Any:
                try:
                    with reported_to(watcher):
                        return method(*arguments, **named)
                except MySQLdb.MySQLError as error:
                    number = self.number(error)
                    self._is_broken |= number in _CONNECTION_ERRORS or (number == _IDLE_TOO_LONG and not self.is_mariadb())
                    raise

            return call

        query, use_result, ping = watched(self.raw.query), watched(self.raw.use_result), watched(self.raw.ping)
        next_result = watched(self.raw.next_result)

        def watched_query(sql: str | bytes) -> None:
            query(block(watcher.before_query(self.text_of(sql))) or sql)
            self._has_unread_rows, self._may_have_more = False, watcher.may_have_several_results
            watcher.after_query()

        def watched_next_result() -> int:
            # An error ends the answer too.
            before, self._may_have_more = self._may_have_more, None
            if (status := int(next_result())) == 0:
                self._may_have_more = before
            return status

        def watched_use_result() -> _Rows | None:
            result = use_result()
            self._has_unread_rows = result is not None
            return None if result is None else _Rows(self, result, watched(result.fetch_row))

        self.hook("query", watched_query)
        self.hook("use_result", watched_use_result)
        self.hook("store_result", watched(self.raw.store_result))
        self.hook("next_result", watched_next_result)
        # With an argument it would go on in a new session, outside the branch.
        self.hook("ping", lambda *_: ping())

    def is_closed(self) -> bool:
        return self._is_broken or not self.raw.open

    def is_in_transaction(self) -> None:
        return None

    def is_busy(self) -> bool:
        has_more = getattr(self.raw, "more_results", self._may_have_more)
        return self._has_unread_rows or bool(has_more and not self.is_closed() and has_more())


class _Rows:
    """An unbuffered result, whose error may come with any row."""

    def __init__(self, driver: MysqlClient, result: Any, fetch_row: Callable[..., Any]) -> None:
        self._driver, self._result, self._fetch_row = driver, result, fetch_row

    def __getattr__(self, name: str) -> Any:
        return getattr(self._result, name)

    def fetch_row(self, maxrows: int = 1, how: int = 0) -> Any:
        self._driver._has_unread_rows = False
        rows = self._fetch_row(maxrows, how)
        self._driver._has_unread_rows = 0 < maxrows == len(rows)
        return rows

    def discard(self) -> None:
        self._driver._has_unread_rows = False
        self._result.discard()
