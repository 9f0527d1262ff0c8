"""Runs one side of the benchmark: for each line `DATABASES SECONDS` of its input, it prints `TRANSACTIONS SECONDS`."""

import os
import sys
import time
from typing import Any

from sqlalchemy import Engine, String, create_engine, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    """The base of all tables."""


class Order(Base):
    """A row in the database a."""

    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str] = mapped_column(String(20))


class Stock(Base):
    """The only row in the database b."""

    __tablename__ = "stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    sold: Mapped[int]


class Sales(Base):
    """The only row in the database c."""

    __tablename__ = "sales"
    id: Mapped[int] = mapped_column(primary_key=True)
    sold: Mapped[int]


COUNTERS: tuple[type[Stock | Sales], ...] = (Stock, Sales)
"""A transaction with more than one database adds 1 to so many of these."""


def engines() -> dict[str, Engine]:
    """An engine with SQLAlchemy's defaults for each database."""

    def engine(name: str) -> Engine:
        driver = "mysql+pymysql" if name == "b" and "--mariadb" in sys.argv else "postgresql+psycopg"
        return create_engine(f"{driver}://bench@127.0.0.1:{os.environ[f'BENCH_PORT_{name.upper()}']}/{name}")

    return {name: engine(name) for name in "abc" if f"BENCH_PORT_{name.upper()}" in os.environ}


def main(has_covenant: bool) -> None:
    """Runs transactions one at a time."""
    by_name = engines()
    if has_covenant:
        # The import wraps methods of SQLAlchemy, so the other side does without it.
        from covenant_sql import Covenant
        from covenant_sql.sqlalchemy import manage

        manage(Covenant(os.environ["COVENANT_ENDPOINT"], by_name))
    binds: dict[Any, Any] = dict(zip((Order, *COUNTERS), by_name.values(), strict=False))
    for line in sys.stdin:
        databases, seconds = line.split()
        counters, count, began = COUNTERS[: int(databases) - 1], 0, time.monotonic()
        while (elapsed := time.monotonic() - began) < float(seconds):
            with Session(binds=binds, twophase=bool(counters) and not has_covenant) as session:
                session.add(Order(item="pen"))
                for counter in counters:
                    session.execute(update(counter).values(sold=counter.sold + 1))
                session.commit()
            count += 1
        print(count, elapsed, flush=True)


if __name__ == "__main__":
    main(sys.argv[1] == "covenant")
