"""A transaction reaches as far as a context variable does."""

import asyncio
import gc
import multiprocessing
import subprocess
import sys
import threading
import weakref
from collections.abc import AsyncGenerator, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context

import pytest

from covenant_sql import AsyncCovenant, Covenant, Misuse, outside
from covenant_sql.transaction import current

covenant = Covenant("http://127.0.0.1:1", {"orders": object})
awaiting = AsyncCovenant("http://127.0.0.1:1", {"orders": object})


def fate(_: object = None) -> str:
    """What becomes of a framework's statement here: the id of the transaction that it joins, or a refusal's code."""
    try:
        if not (tx := current()):
            return "outside"
        tx._core.state.check()
    except Misuse as error:
        return error.code
    return tx.id


def in_thread() -> str:
    seen: list[str] = []
    (thread := threading.Thread(target=lambda: seen.append(fate()))).start()
    thread.join()
    return seen[0]


def run(program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=120)


def test_the_library_neither_patches_the_standard_library_nor_reads_frames() -> None:
    program = """
import asyncio, concurrent.futures.process, concurrent.futures.thread, multiprocessing.pool, queue, sys, sqlalchemy.orm
modules = [module for name, module in sys.modules.items() if name.partition(".")[0] in sys.stdlib_module_names]
classes = {one for module in modules for one in vars(module).values() if isinstance(one, type)}
before = [(owner, name, one) for owner in [*modules, *classes] for name, one in vars(owner).items() if callable(one)]
readers = set()
import covenant_sql, covenant_sql.sqlalchemy
engine = sqlalchemy.create_engine("sqlite://")
covenant = covenant_sql.sqlalchemy.manage(covenant_sql.Covenant("http://127.0.0.1:1", dict(a=engine)))
def rows():
    with covenant.transaction() as tx, tx.nested(), sqlalchemy.orm.Session(engine) as session:
        yield session.scalar(sqlalchemy.select(1))
sys.setprofile(lambda frame, _, called: called is sys._getframe and readers.add(frame.f_globals["__name__"]))
assert list(rows()) == [1]
changed = [name for owner, name, one in before if vars(owner).get(name) is not one]
print(len(changed), any("covenant" in name for name in readers))
"""
    assert run(program).stdout.strip() == "0 False"


def test_a_thread_joins_only_with_a_copy_of_the_context() -> None:
    with ThreadPoolExecutor(1) as threads, covenant.transaction() as tx:
        assert {threads.submit(fate).result(), in_thread()} == {"outside"}
        assert threads.submit(copy_context().run, fate).result() == tx.id
        with outside():
            assert threads.submit(copy_context().run, fate).result() == "outside"
        assert fate() == tx.id
    assert fate() == "outside"


@pytest.mark.parametrize(("fails", "expected"), [(False, "outside"), (True, "ENDED")])
def test_tasks_join_and_are_refused_after_a_rollback(fails: bool, expected: str) -> None:
    async def ask() -> str:
        return fate()

    async def main() -> None:
        with suppress(ZeroDivisionError):
            async with awaiting.transaction() as tx:
                assert set(await asyncio.gather(ask(), asyncio.to_thread(fate))) == {tx.id}
                assert await asyncio.get_running_loop().run_in_executor(None, fate) == "outside"
                late = copy_context()
                assert 1 / (not fails)
        assert (await late.run(asyncio.create_task, ask()), fate()) == (expected, "outside")

    asyncio.run(main())


def rows() -> Iterator[str]:
    with covenant.transaction() as tx:
        yield tx.id


def test_a_generator_shares_its_transaction_with_its_consumer_until_the_block_ends() -> None:
    generator = rows()
    assert next(generator) == fate()
    with covenant.transaction(independent=True) as own:
        assert (list(generator), fate()) == ([], own.id)
    assert covenant.current() is None

    async def stream() -> AsyncGenerator[str, None]:
        async with awaiting.transaction() as tx:
            yield tx.id

    async def main() -> None:
        abandoned = stream()
        assert await anext(abandoned) == fate()
        # The event loop closes an abandoned generator in a task of its own.
        await asyncio.create_task(abandoned.aclose())
        assert fate() == "outside"

    asyncio.run(main())


@pytest.mark.parametrize("error", [None, KeyError()])
def test_a_block_that_has_lost_its_context_is_reported(error: Exception | None, caplog: pytest.LogCaptureFixture) -> None:
    own = Covenant("http://127.0.0.1:1", {"orders": object})
    own.run(None, fate)
    assert not caplog.records
    for _ in range(2):
        copy_context().run((tx := own.transaction()).__enter__)
        with outside():
            tx.__exit__(None, error, None)
    assert ["another context" in record.message for record in caplog.records] == [True]


def test_tasks_that_start_each_other_keep_no_old_transactions() -> None:
    context, made = copy_context(), weakref.WeakSet[object]()
    for _ in range(20):
        made.add(tx := covenant.transaction())
        context.run(tx.__enter__)
        own, context = context, context.copy()
        own.run(tx.__exit__, None, None, None)
    gc.collect()
    assert len(made) <= 2


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_worker_that_is_forked_in_a_block_is_outside() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as workers, covenant.transaction():
        assert workers.submit(fate).result() == "outside"


@pytest.mark.parametrize("option", ["follow_threads", "commit_before_response"])
def test_an_unknown_option_is_refused(option: str) -> None:
    with pytest.raises(TypeError, match=option):
        Covenant("http://127.0.0.1:1", {"orders": object}, **{option: False})  # type: ignore[arg-type]
