"""The servers, and a table `item` in both databases."""

from __future__ import annotations

import os
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pymysql
import sqlalchemy

from covenant_sql import Covenant, Transaction

COORDINATOR, ORDERS, STOCK = (os.environ[name] for name in ("COVENANT_ENDPOINT", "ORDERS_URL", "STOCK_URL"))
BOTH = ("orders", "stock")
SEED = int(os.getenv("SEED", "1"))


def mysql(url: str = STOCK, **options: Any) -> Any:
    parts = urlsplit(url)
    login: dict[str, Any] = {"user": parts.username, "password": parts.password, "database": parts.path[1:]}
    return pymysql.connect(host=parts.hostname, port=parts.port or 0, **login, **options)


_OUTSIDE = {"orders": psycopg.connect(ORDERS, autocommit=True), "stock": mysql(autocommit=True)}


def sql(database: str, statement: str) -> list[tuple[Any, ...]]:
    """Runs a statement outside any transaction."""
    with _OUTSIDE[database].cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []


def engine_url(database: str) -> str:
    return ORDERS.replace("postgres:", "postgresql+psycopg:") if database == "orders" else STOCK.replace(":", "+pymysql:", 1)


def engines() -> dict[str, sqlalchemy.Engine]:
    """One connection each, so that a connection that is lost or left unusable shows in the next transaction."""
    return {name: sqlalchemy.create_engine(engine_url(name), pool_size=1, max_overflow=0, pool_timeout=5) for name in BOTH}


def by_url(coordinator: str = COORDINATOR, keys_in: str = "orders", **options: Any) -> Covenant:
    return Covenant(coordinator, {"orders": ORDERS, "stock": STOCK}, keys_in=keys_in, **options)


def insert(tx: Transaction, item: int, databases: tuple[str, ...] = BOTH) -> int:
    for database in databases:
        tx.connection(database).execute("INSERT INTO item (id) VALUES (%s)", [item])
    return item


def items() -> list[list[int]]:
    return [[row[0] for row in sql(database, "SELECT id FROM item ORDER BY id")] for database in BOTH]


def prepared() -> int:
    return len(sql("orders", "SELECT gid FROM pg_prepared_xacts") + sql("stock", "XA RECOVER"))
