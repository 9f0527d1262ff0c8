"""Compares short SQLAlchemy transactions with and without Covenant, one at a time.

With one database the other side is a plain session. With two it has `twophase=True`, which logs no decision. Each side has
a process of its own, they take turns, and the rows are checked after every turn. COVENANT_BIN names the covenant command;
the default is the one on the PATH. The data is kept under TMPDIR, or else /var/tmp.
"""

import argparse
import json
import statistics
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from side import Base, Order, Stock, engine
from sqlalchemy import func, select, text
from sqlalchemy.orm import Session

SIDES = ("covenant", "sqlalchemy")


class Databases:
    """Creates the tables, and knows what they must contain."""

    def __init__(self) -> None:
        self._session = Session(binds={Order: engine("a"), Stock: engine("b")})
        self._orders = self._sold = 0
        for model in (Order, Stock):
            Base.metadata.tables[model.__tablename__].create(self._session.get_bind(model))
        with self._session.begin():
            self._session.add(Stock(sold=0))

    def check(self, transactions: int, databases: int) -> None:
        """Exits unless exactly so many more transactions have committed, and nothing is prepared."""
        self._orders += transactions
        self._sold += transactions if databases == 2 else 0
        prepared = select(func.count()).select_from(text("pg_prepared_xacts")).scalar_subquery()
        with self._session.begin():
            orders = self._session.execute(select(func.count(Order.id), prepared)).one()
            found = (*orders, self._session.scalar(select(Stock.sold)))
        if found != (wanted := (self._orders, 0, self._sold)):
            sys.exit(f"error: the orders, prepared transactions and sold items number {found}, not {wanted}")


def turn(side: "subprocess.Popen[str]", tables: Databases, databases: int, seconds: float) -> float:
    """The transactions a second of one side."""
    assert side.stdin and side.stdout
    print(databases, seconds, file=side.stdin, flush=True)
    if not (answer := side.stdout.readline().split()):
        sys.exit("error: a side has failed; its error is above")
    tables.check(int(answer[0]), databases)
    return int(answer[0]) / float(answer[1])


def measure(rounds: int, seconds: float) -> list[dict[str, float]]:
    """The figures for one database and for two. A ratio is taken within each round, because the machine's speed drifts."""
    tables, results = Databases(), []
    with ExitStack() as running:
        command, pipe = [sys.executable, str(Path(__file__).with_name("side.py"))], subprocess.PIPE
        sides = {
            name: running.enter_context(subprocess.Popen([*command, name], stdin=pipe, stdout=pipe, text=True))
            for name in SIDES
        }
        for databases in (1, 2):
            rates = []
            for number in range(rounds + 1):
                order = SIDES[:: -1 if number % 2 else 1]
                rates.append({name: turn(sides[name], tables, databases, seconds) for name in order})
                shown = " ".join(f"{name} {rate:.0f}/s" for name, rate in rates[-1].items())
                print(f"{databases} database(s), {f'round {number}' if number else 'warm-up'}: {shown}", file=sys.stderr)
            ratios = [one["covenant"] / one["sqlalchemy"] for one in rates[1:]]
            medians = {f"{name}_rate": statistics.median(one[name] for one in rates[1:]) for name in SIDES}
            spread = {"ratio": statistics.median(ratios), "min": min(ratios), "max": max(ratios)}
            results.append({"databases": databases, **medians, **spread})
    return results


def main() -> None:
    """Prints the figures."""
    parser = argparse.ArgumentParser(prog="participant/python/bench/run", description=__doc__, allow_abbrev=False)
    parser.add_argument("--rounds", type=int, default=15, help="how many turns each side has; default: 15")
    parser.add_argument("--turn", type=float, default=1.0, metavar="SECONDS", help="the length of a turn; default: 1")
    parser.add_argument("--slow-disk", action="store_true", help="make every fsync of every process take 1 ms more")
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table")
    options = parser.parse_args()
    if not (1 <= options.rounds <= 1000 and 0.01 <= options.turn <= 600):
        parser.error("give 1 to 1000 rounds, and a turn of 0.01 to 600 seconds")
    results = measure(options.rounds, options.turn)
    if options.output == "json":
        print(json.dumps({"slow_disk": options.slow_disk, "results": results}))
        return
    print("databases  covenant/s  sqlalchemy/s  covenant / sqlalchemy")
    row = "{databases:9}  {covenant_rate:10,.0f}  {sqlalchemy_rate:12,.0f}  {ratio:.2f} ({min:.2f} to {max:.2f})"
    print(*(row.format(**one) for one in results), sep="\n")
    print("\nEach figure is the median of the rounds. The rows were right after every turn.")


if __name__ == "__main__":
    main()
