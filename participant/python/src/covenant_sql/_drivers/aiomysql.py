"""Adapts the connections of aiomysql and asyncmy, which both descend from PyMySQL."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

from ..errors import SetupError
from . import Answer, MysqlDriver, Watcher, reported_to

_SERVER_GONE = 2006


class Aiomysql(MysqlDriver):
    """Every statement passes `query`, and every answer the method that reads a packet."""

    is_async = True
    _ERRORS, _READ, _CONNECT = "pymysql.err", "_read_packet", "_connect"
    needs = ("query", "next_result", "_result", "_writer", _READ, _CONNECT)

    def __init__(self, raw: Any) -> None:
        super().__init__(raw)
        self._module = import_module(self._ERRORS)
        self.errors = (self._module.MySQLError,)

    async def run(self, sql: str) -> Answer:
        # A cursor would ask for the warnings, and pass them on to the application.
        await self.raw.query(sql)
        result = self.raw._result
        return Answer(result.rows or (), result.affected_rows, result.warning_count)

    def watch(self, watcher: Watcher) -> None:
        def watched(method: Callable[..., Any]) -> Callable[..., Any]:
            async def call(*arguments: Any, **named: Any) -> Any:
                with reported_to(watcher):
                    return await method(*arguments, **named)

            return call

        query = watched(self.raw.query)

        async def watched_query(sql: str | bytes, *arguments: Any, **named: Any) -> Any:
            count = await query(await watcher.before_query(self.text_of(sql)) or sql, *arguments, **named)
            watcher.after_query()
            return count

        async def connect() -> None:
            # ping() would go on in a new session, outside the branch.
            raise self._module.OperationalError(_SERVER_GONE, "the connection broke, and its transaction with it")

        self.hook("query", watched_query)
        self.hook(self._READ, watched(getattr(self.raw, self._READ)))
        self.hook("next_result", watched(self.raw.next_result))
        self.hook(self._CONNECT, connect)

    def is_closed(self) -> bool:
        return bool(self.raw.closed)

    def socket_number(self) -> int:
        return int(self.raw._writer.get_extra_info("socket").fileno())


class Asyncmy(Aiomysql):
    """It leaves its fast path for statements when `query` is replaced."""

    _ERRORS, _READ, _CONNECT = "asyncmy.errors", "read_packet", "connect"
    needs = ("query", "next_result", "_result", "_transport", _READ, _CONNECT)

    def watch(self, watcher: Watcher) -> None:
        if getattr(self.raw, "_stmt_cache_size", 0):
            raise SetupError(
                "BAD_SOURCE", "the errors of asyncmy's prepared statements cannot be seen; remove stmt_cache_size"
            )
        super().watch(watcher)

    def is_closed(self) -> bool:
        return not self.raw.connected

    def socket_number(self) -> int:
        return int(self.raw._transport.get_extra_info("socket").fileno())
