"""Adapts the connections of PyMySQL."""

from __future__ import annotations

from typing import Any

import pymysql
from pymysql.constants.CR import CR_SERVER_GONE_ERROR
from pymysql.cursors import Cursor

from covenant_client.waiting import block

from . import Answer, MysqlDriver, Watcher, reported_to


class PyMysql(MysqlDriver):
    """Every statement passes `query`, and every answer `_read_packet`."""

    errors = (pymysql.MySQLError,)
    needs = ("query", "_read_packet", "_result", "_sock")

    async def run(self, sql: str) -> Answer:
        cursor = Cursor(self.raw)
        cursor.execute(sql)
        return Answer(cursor.fetchall(), cursor.rowcount, cursor.warning_count)

    def watch(self, watcher: Watcher) -> None:
        query, read_packet = self.raw.query, self.raw._read_packet

        def watched_query(sql: str | bytes, *arguments: Any, **named: Any) -> Any:
            instead = block(watcher.before_query(self.text_of(sql)))
            with reported_to(watcher):
                count = query(instead or sql, *arguments, **named)
            watcher.after_query()
            return count

        def watched_read_packet(*arguments: Any, **named: Any) -> Any:
            # It runs for every row, so it does without a context manager.
            try:
                return read_packet(*arguments, **named)
            except BaseException as error:
                watcher.query_failed(error)
                raise

        def connect(*_: object) -> None:
            # ping() would go on in a new session, outside the branch.
            raise pymysql.OperationalError(CR_SERVER_GONE_ERROR, "the connection broke, and its transaction with it")

        self.hook("query", watched_query)
        self.hook("_read_packet", watched_read_packet)
        self.hook("connect", connect)

    def is_closed(self) -> bool:
        return not self.raw.open

    def socket_number(self) -> int:
        return int(self.raw._sock.fileno())
