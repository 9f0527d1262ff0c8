"""Runs one side of the benchmark: for each line `DATABASES SECONDS` of its input, it prints `TRANSACTIONS SECONDS`."""

import os
import sys
import time

from sqlalchemy import Engine, create_engine, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    """The base of both tables."""


class Order(Base):
    """A row in the database a."""

    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]


class Stock(Base):
    """The only row in the database b."""

    __tablename__ = "stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    sold: Mapped[int]


def engine(database: str) -> Engine:
    """An engine with SQLAlchemy's defaults."""
    return create_engine(f"postgresql+psycopg://bench@127.0.0.1:{os.environ['BENCH_POSTGRES_PORT']}/{database}")


def main(has_covenant: bool) -> None:
    """Runs transactions one at a time."""
    orders, stock = engine("a"), engine("b")
    if has_covenant:
        # The import wraps methods of SQLAlchemy, so the other side does without it.
        from covenant_sql import Covenant
        from covenant_sql.sqlalchemy import manage

        manage(Covenant(os.environ["COVENANT_ENDPOINT"], {"a": orders, "b": stock}, follow_threads=False))
    for line in sys.stdin:
        databases, seconds = line.split()
        has_two, count, began = databases == "2", 0, time.monotonic()
        while (elapsed := time.monotonic() - began) < float(seconds):
            with Session(binds={Order: orders, Stock: stock}, twophase=has_two and not has_covenant) as session:
                session.add(Order(item="pen"))
                if has_two:
                    session.execute(update(Stock).values(sold=Stock.sold + 1))
                session.commit()
            count += 1
        print(count, elapsed, flush=True)


if __name__ == "__main__":
    main(sys.argv[1] == "covenant")
