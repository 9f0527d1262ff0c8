"""How many round trips to its databases an application waits for, beside SQLAlchemy's own two-phase commit."""

import socket
import threading
import time
from contextlib import closing, suppress

import pytest
from sqlalchemy import create_engine, make_url
from sqlalchemy.orm import Session

from covenant_sql import Covenant
from covenant_sql.sqlalchemy import manage

from .orm import INSERT, url_for
from .shop import COORDINATOR

FIRST_DELAY_S, LONGEST_DELAY_S = 0.01, 0.64
"""How long an answer is held back. A request that is sent meanwhile has not waited for it."""


class Network:
    """Relays to several servers, and finds the longest chain of requests that each followed an answer."""

    def __init__(self):
        self.waits, self._listeners, self._delay_s = 0, [], FIRST_DELAY_S

    def engine(self, driver):
        url = make_url(url_for(driver))
        self._listeners.append(listener := socket.create_server(("127.0.0.1", 0)))
        threading.Thread(target=self._accept, args=(listener, url.port), daemon=True).start()
        return create_engine(url.set(port=listener.getsockname()[1]))

    def _accept(self, listener, port):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._carry, args=(listener.accept()[0], port), daemon=True).start()

    def _carry(self, client, port):
        place = 0

        def answer():
            with suppress(OSError):
                while chunk := server.recv(65536):
                    time.sleep(self._delay_s)
                    self.waits = max(self.waits, place)
                    client.sendall(chunk)

        with client, socket.create_connection(("127.0.0.1", port)) as server, suppress(OSError):
            threading.Thread(target=answer, daemon=True).start()
            while chunk := client.recv(65536):
                place = self.waits + 1
                server.sendall(chunk)
            server.shutdown(socket.SHUT_RDWR)

    def expect(self, waits, work):
        """New connections cost more. So does a thread that starts after the delay, which therefore grows.

        No delay hides a round trip, because a request that needs an answer comes only after it.
        """
        found, self._delay_s = [], FIRST_DELAY_S
        while found[-3:] != [waits] * 3 and len(found) < 20:
            before = self.waits
            work(len(found))
            found.append(self.waits - before)
            if found[-1] > waits:
                self._delay_s = min(2 * self._delay_s, LONGEST_DELAY_S)
        assert found[-3:] == [waits] * 3

    def close(self):
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()


@pytest.fixture
def network():
    with closing(Network()) as network:
        yield network


@pytest.mark.parametrize(
    ("first", "second", "waits"),
    [("psycopg", "pymysql", 10), ("pymysql", "psycopg", 9), ("psycopg2", "mysqldb", 11), ("pymysql", "psycopg2", 10)],
)
def test_a_session_with_two_databases(network, first, second, waits):
    """Both counts include the ROLLBACK with which the pool resets a connection to MariaDB."""
    managed, plain = ([network.engine(driver) for driver in (first, second)] for _ in range(2))
    names = ["stock" if engine.name == "mysql" else "orders" for engine in managed]
    manage(Covenant(COORDINATOR, dict(zip(names, managed, strict=True))))

    def insert(engines, item, twophase):
        with Session(twophase=twophase) as session:
            for engine in engines:
                session.execute(INSERT, {"id": item}, bind_arguments={"bind": engine})
            session.commit()

    try:
        network.expect(waits, lambda item: insert(managed, item, False))
        network.expect(10, lambda item: insert(plain, -1 - item, True))
    finally:
        for engine in managed + plain:
            engine.dispose()
