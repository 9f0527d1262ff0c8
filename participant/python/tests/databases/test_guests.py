"""Other packages wrap the same connections and blocks, to cache queries or to trace them."""

import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import wrapt
from scripted import eventually
from sqlalchemy import event

from .orm import INSERT, application, place
from .shop import items
from .test_django_processes import python

PYTEST = ("-q", "--tb=short", "-p", "no:cacheprovider")


@pytest.fixture
def redis_url():
    # The path of a socket must be short.
    with TemporaryDirectory() as directory:
        path = Path(directory, "socket")
        command = ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""]
        with subprocess.Popen(command, executable=shutil.which("redis-check-rdb"), cwd=directory) as server:
            try:
                eventually(path.exists)
                yield f"unix://{path}"
            finally:
                server.kill()


@pytest.mark.parametrize("cache", ["cachalot", "cacheops"])
def test_a_query_cache_agrees_with_the_databases(cache, redis_url):
    python("-m", "pytest", *PYTEST, "databases/with_query_cache.py", QUERY_CACHE=cache, REDIS_URL=redis_url)


def test_the_proxies_of_elastic_apm_let_nothing_escape():
    # Without a client it only wraps, and sends nothing.
    program = """
import elasticapm; elasticapm.instrument()
import pytest
from covenant_sql import Misuse
from databases import test_django
from databases.shop import by_url, insert
for escape in (lambda cursor: cursor.execute("COMMIT"), lambda cursor: cursor.connection.close()):
    with pytest.raises(Misuse) as raised, by_url().transaction() as tx, tx.connection("orders").cursor() as cursor:
        insert(tx, 9)
        escape(cursor)
    assert raised.value.effect == "nothing"
test_django.test_the_drivers_connection_joins_although_it_was_taken_early(test_django.transaction.atomic)
assert all(test_django.connections[alias].connection.__wrapped__ for alias in test_django.ALIASES)
"""
    python("-c", program)
    assert items() == [[1, 3], [1, 3]]


class Traced(wrapt.ObjectProxy):  # type: ignore[type-arg]
    """Like those of ddtrace and New Relic, it has methods of its own, so a replacement would stay on the proxy."""

    def commit(self):
        self.__wrapped__.commit()

    def rollback(self):
        self.__wrapped__.rollback()


def test_a_traced_connection_is_an_ordinary_one_after_its_transaction():
    with application() as app:
        for engine in app.engines.values():
            event.listen(engine, "do_connect", lambda dialect, _, given, named: Traced(dialect.connect(*given, **named)))
        with app.sessions.begin() as session:
            place(session, 1)
        for engine in app.engines.values():
            with engine.connect() as connection:
                for item, end in ((2, connection.rollback), (3, connection.commit)):
                    connection.execute(INSERT, {"id": item})
                    end()
    assert items() == [[1, 3], [1, 3]]
