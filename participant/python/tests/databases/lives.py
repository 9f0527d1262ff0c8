"""Programs that fork, run under gevent, or make their application many times. The arguments name one, and its options."""

# gevent's patches must come before the other imports.
import sys

from gevent import monkey

if "gevent" in sys.argv:
    monkey.patch_all()

import asyncio
import gc
import os
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import cast

import gevent
from scripted import eventually
from sqlalchemy import QueuePool, create_engine, text
from sqlalchemy.orm import Session

from covenant_client import AsyncClient, Client, NeverSent
from covenant_sql import Covenant
from covenant_sql.sqlalchemy import manage

from .shop import BOTH, COORDINATOR, by_url, engine_url, insert

covenant = by_url()


def order(item: int) -> None:
    with covenant.transaction() as tx:
        insert(tx, item)


def in_child(work: Callable[..., object], *arguments: object) -> None:
    """The child exits as a server's worker does, with all of the interpreter's clean-up."""
    if not (child := os.fork()):
        work(*arguments)
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0


def forks_after_a_read() -> None:
    def work(first: int) -> None:
        if "gevent-in-child" in sys.argv:
            monkey.patch_all(ssl=False)
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(order, [first, first + 1]))
        in_child(order, first + 2)

    for first in (0, 4):
        with covenant.transaction() as tx:
            tx.connection("stock").execute("SELECT 1")
        in_child(work, first)
        order(first + 3)


def forks_during_calls() -> None:
    client, ended = Client(COORDINATOR), threading.Event()

    def ask() -> None:
        while not ended.is_set():
            client.get("absent")

    async def ask_in_loop() -> None:
        while not ended.is_set():
            await AsyncClient(COORDINATOR).get("absent")

    def work(item: int) -> None:
        order(item)
        os._exit(0)

    order(0)
    with ThreadPoolExecutor() as threads:
        jobs = [threads.submit(ask), threads.submit(asyncio.run, ask_in_loop())]
        try:
            for item in range(1, 8):
                in_child(work, item)
        finally:
            ended.set()
    assert [job.result() for job in jobs] == [None, None]


def forks_after_closing() -> None:
    for _ in range(150):
        (client := Client(COORDINATOR)).get("absent")
        client.close()
        in_child(os._exit, 0)
    for item in range(8):
        order(item)


def forks_without_support() -> None:
    def work() -> None:
        try:
            client.get("absent")
        except NeverSent as error:
            print(error, flush=True)
        os._exit(0)

    (client := Client(COORDINATOR)).get("absent")
    in_child(work)


def commits_in_greenlets() -> None:
    gevent.joinall([gevent.spawn(order, item) for item in range(8)], raise_error=True)


def interrupts_a_call() -> None:
    client = Client(COORDINATOR)
    for _ in range(3):
        with suppress(ZeroDivisionError), gevent.Timeout(0.2, ZeroDivisionError):
            client.get("absent")
            raise AssertionError("the call was not interrupted")
    client.close()
    commits_in_greenlets()


def is_freed_in_a_worker() -> None:
    order(0)
    files, clients = len(os.listdir("/proc/self/fd")), [Client(COORDINATOR)]
    clients[0].get("absent")
    for step in (clients.clear, gc.collect):
        gevent.get_hub().threadpool.apply(step)
    eventually(lambda: len(os.listdir("/proc/self/fd")) <= files)


def is_made_in_a_worker() -> None:
    # Only sockets are counted, because an idle worker ends and closes other files.
    def sockets() -> int:
        return sum(Path("/proc/self/fd", one).is_socket() for one in os.listdir("/proc/self/fd"))

    before = sockets()
    client = gevent.get_hub().threadpool.apply(Client, (COORDINATOR,))
    client.get("absent")
    assert sockets() > before
    del client
    gc.collect()
    eventually(lambda: sockets() <= before)


def forgets_a_session() -> None:
    engines = {name: create_engine(engine_url(name)) for name in BOTH}
    made = manage(Covenant(COORDINATOR, engines))
    sessions = [Session()]
    for engine in engines.values():
        sessions[0].execute(text("INSERT INTO item (id) VALUES (0)"), bind_arguments={"bind": engine})
    pools = [cast(QueuePool, engine.pool) for engine in engines.values()]
    assert all(pool.checkedout() for pool in pools)
    for step in (sessions.clear, gc.collect):
        gevent.get_hub().threadpool.apply(step)
    eventually(lambda: not any(pool.checkedout() for pool in pools))
    made.close()


def is_made_many_times() -> None:
    def application(item: int) -> "weakref.ref[Covenant]":
        engines = {name: create_engine(engine_url(name)) for name in BOTH}
        made = manage(Covenant(COORDINATOR, engines))
        with Session() as session:
            for engine in engines.values():
                session.execute(text(f"INSERT INTO item (id) VALUES ({item})"), bind_arguments={"bind": engine})
            session.commit()
        return weakref.ref(made)

    def is_all_freed() -> bool:
        gc.collect()
        return not any(one() for one in made) and len(os.listdir("/proc/self/fd")) <= files

    order(0)
    files = len(os.listdir("/proc/self/fd"))
    made = [application(item) for item in range(1, 8)]
    eventually(is_all_freed)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
