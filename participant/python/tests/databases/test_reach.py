"""Work outside the transaction's reach is as it would be without the library."""

import queue
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import Any

import anyio.to_thread
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from fastapi import Depends, FastAPI
from scripted import TIMEOUT_S

from covenant_sql import Misuse

from .orm import App, Cancelled, application, place
from .shop import insert, items
from .test_django_processes import PROJECT, python
from .test_orm_frameworks import statuses


@pytest.fixture
def app() -> Iterator[App]:
    with application(pool_size=2) as app:
        yield app


def write(app: App, item: int) -> None:
    with app.sessions.begin() as session:
        place(session, item)


@pytest.mark.parametrize("kind", [queue.Queue, queue.SimpleQueue, queue.PriorityQueue])
def test_a_worker_keeps_its_jobs_although_the_block_that_started_it_rolls_back(app: App, kind: Any) -> None:
    jobs, has_written = kind(), threading.Event()

    def work() -> None:
        for _ in range(2):
            write(app, jobs.get(timeout=TIMEOUT_S))
            has_written.set()

    with suppress(Cancelled), app.covenant.transaction():
        write(app, 1)
        (worker := threading.Thread(target=work)).start()
        jobs.put(2)
        assert has_written.wait(TIMEOUT_S)
        raise Cancelled
    jobs.put(3)
    worker.join()
    assert items() == [[2, 3]] * 2


@pytest.mark.parametrize("commits", [True, False])
def test_threads_join_with_the_handle_or_the_context(app: App, commits: bool) -> None:
    async def in_threads() -> None:
        await anyio.to_thread.run_sync(write, app, 3)
        await sync_to_async(write, thread_sensitive=False)(app, 4)

    with suppress(Cancelled), ThreadPoolExecutor() as threads, app.covenant.transaction() as tx:
        threads.submit(insert, tx, 1).result()
        threads.submit(copy_context().run, write, app, 2).result()
        async_to_sync(in_threads)()
        if not commits:
            raise Cancelled
    assert items() == [[1, 2, 3, 4] * commits] * 2


def test_a_handler_of_fastapi_joins_the_block_of_its_dependency(app: App, caplog: pytest.LogCaptureFixture) -> None:
    def transaction() -> Iterator[None]:
        with app.covenant.transaction():
            yield

    api = FastAPI(dependencies=[Depends(transaction)])

    @api.post("/{item}")
    def order(item: int) -> None:
        write(app, item)
        if item == 1:
            raise Cancelled

    assert (statuses(api, "/1", "/2"), items(), caplog.messages) == ([500, 200], [[2], [2]], [])


def test_a_thread_of_django_has_its_own_transactions() -> None:
    program = f"""
import concurrent.futures, contextvars
from {PROJECT} import setup, models
from django.db import transaction
from covenant_sql.django import covenant
with concurrent.futures.ThreadPoolExecutor(1) as threads:
    with transaction.atomic():
        models.create(1)
        threads.submit(models.create, 2).result()
        threads.submit(transaction.atomic(models.create), 3).result()
        print(threads.submit(contextvars.copy_context().run, models.create, 4).exception().code)
        transaction.set_rollback(True)
    with transaction.atomic():
        print(threads.submit(covenant.current().connection, "stock").exception().code)
        transaction.set_rollback(True)
"""
    assert (python("-c", program).split(), items()) == (["OTHER_THREAD"] * 2, [[2, 3]] * 2)


def test_what_was_added_before_a_child_is_refused_there_and_stays_pending(app: App) -> None:
    with app.sessions() as session:
        place(session)
        with pytest.raises(Misuse, match="BEGAN_EARLIER"), app.covenant.transaction() as tx, tx.nested():
            session.flush()
        with app.covenant.transaction():
            session.flush()
    assert items() == [[1], [1]]
