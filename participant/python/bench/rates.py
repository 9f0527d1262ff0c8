"""Compares short SQLAlchemy transactions with and without Covenant, one at a time.

With one database the other side is a plain session. With more it has `twophase=True`, which logs no decision. Each side has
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

from side import COUNTERS, Base, Order, engines
from sqlalchemy import func, insert, select, text

SIDES = ("covenant", "sqlalchemy")


class Databases:
    """Creates the tables, and knows what they must contain."""

    def __init__(self) -> None:
        self._engines, self._counts = engines(), dict.fromkeys("abc", 0)
        for model, engine in zip((Order, *COUNTERS), self._engines.values(), strict=False):
            with engine.begin() as connection:
                Base.metadata.tables[model.__tablename__].create(connection)
                if model is not Order:
                    connection.execute(insert(model).values(sold=0))

    def check(self, transactions: int, databases: int) -> None:
        """Exits unless exactly so many more transactions have committed, and nothing is prepared."""
        queries = select(func.count(Order.id)), *(select(counter.sold) for counter in COUNTERS)
        for (name, engine), query in list(zip(self._engines.items(), queries, strict=False))[:databases]:
            self._counts[name] += transactions
            prepared = "XA RECOVER" if engine.name == "mysql" else "SELECT gid FROM pg_prepared_xacts"
            with engine.begin() as connection:
                found = connection.scalar(query), len(connection.execute(text(prepared)).all())
            if found != (wanted := (self._counts[name], 0)):
                sys.exit(f"error: the commits and the prepared transactions in {name} number {found}, not {wanted}")


def turn(side: "subprocess.Popen[str]", tables: Databases, databases: int, seconds: float) -> float:
    """The transactions a second of one side."""
    assert side.stdin and side.stdout
    print(databases, seconds, file=side.stdin, flush=True)
    if not (answer := side.stdout.readline().split()):
        sys.exit("error: a side has failed; its error is above")
    tables.check(int(answer[0]), databases)
    return int(answer[0]) / float(answer[1])


def measure(rounds: int, seconds: float, counts: list[int]) -> list[dict[str, float]]:
    """The figures for each number of databases. A ratio is taken within each round, because the machine's speed drifts."""
    tables, results = Databases(), []
    with ExitStack() as running:
        command, pipe = [sys.executable, str(Path(__file__).with_name("side.py"))], subprocess.PIPE
        sides = {
            name: running.enter_context(subprocess.Popen([*command, name, *sys.argv], stdin=pipe, stdout=pipe, text=True))
            for name in SIDES
        }
        for databases in counts:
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
    parser.add_argument("--apart", action="store_true", help="slow every round trip too; each database has its own server")
    parser.add_argument("--standbys", action="store_true", help="give each PostgreSQL server a synchronous standby")
    parser.add_argument("--attest", action="store_true", help="let the agents vote on attestations")
    parser.add_argument("--mariadb", action="store_true", help="keep the second database in MariaDB")
    parser.add_argument("--databases", type=int, choices=(1, 2, 3), help="how many a transaction uses; default: 1, then 2")
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table")
    options = parser.parse_args()
    if not (1 <= options.rounds <= 1000 and 0.01 <= options.turn <= 600):
        parser.error("give 1 to 1000 rounds, and a turn of 0.01 to 600 seconds")
    results = measure(options.rounds, options.turn, [options.databases] if options.databases else [1, 2])
    if options.output == "json":
        setting = {"slow_disk": options.slow_disk or options.apart, "apart": options.apart, "mariadb": options.mariadb}
        setting |= {"standbys": options.standbys, "attest": options.attest}
        print(json.dumps({**setting, "results": results}))
        return
    print("databases  covenant/s  sqlalchemy/s  covenant / sqlalchemy")
    row = "{databases:9}  {covenant_rate:10,.0f}  {sqlalchemy_rate:12,.0f}  {ratio:.2f} ({min:.2f} to {max:.2f})"
    print(*(row.format(**one) for one in results), sep="\n")
    print("\nEach figure is the median of the rounds. The rows were right after every turn.")


if __name__ == "__main__":
    main()
