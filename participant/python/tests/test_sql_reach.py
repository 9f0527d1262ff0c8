"""With `follow_threads=False`, a transaction reaches as far as a context variable does."""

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
from test_sql_following import covenant as following
from test_sql_following import fate, in_thread

from covenant_sql import AsyncCovenant, Covenant, Misuse, SetupError, outside
from covenant_sql._core.current import Entry
from covenant_sql.transaction import current

covenant = Covenant("http://127.0.0.1:1", {"orders": object}, follow_threads=False)
awaiting = AsyncCovenant("http://127.0.0.1:1", {"orders": object}, follow_threads=False)


@pytest.fixture(params=["alone", "beside a Covenant that follows threads"])
def process(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    following.run(None, fate)
    if request.param == "alone":
        monkeypatch.setattr("covenant_sql._core.current.KINDS", [Entry])


def run(program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=120)


@pytest.mark.parametrize(("option", "expected"), [("follow_threads=False", "0 False False"), ("", "17 True True")])
def test_only_the_deprecated_rule_patches_the_standard_library_and_reads_frames(option: str, expected: str) -> None:
    program = f"""
import asyncio, concurrent.futures.process, concurrent.futures.thread, multiprocessing.pool, queue, sys, sqlalchemy.orm
modules = [module for name, module in sys.modules.items() if name.partition(".")[0] in sys.stdlib_module_names]
classes = {{one for module in modules for one in vars(module).values() if isinstance(one, type)}}
before = [(owner, name, one) for owner in [*modules, *classes] for name, one in vars(owner).items() if callable(one)]
readers = set()
import covenant_sql, covenant_sql.sqlalchemy
engine = sqlalchemy.create_engine("sqlite://")
covenant = covenant_sql.sqlalchemy.manage(covenant_sql.Covenant("http://127.0.0.1:1", dict(a=engine), {option}))
def rows():
    with covenant.transaction() as tx, tx.nested(), sqlalchemy.orm.Session(engine) as session:
        yield session.scalar(sqlalchemy.select(1))
sys.setprofile(lambda frame, _, called: called is sys._getframe and readers.add(frame.f_globals["__name__"]))
assert list(rows()) == [1]
changed = [name for owner, name, one in before if vars(owner).get(name) is not one]
print(len(changed), "covenant_sql._follow_threads" in sys.modules, any("covenant" in name for name in readers))
"""
    assert run(program).stdout.strip() == expected


def test_a_thread_joins_only_with_a_copy_of_the_context(process: None) -> None:
    with ThreadPoolExecutor(1) as threads, covenant.transaction() as tx:
        assert {threads.submit(fate).result(), in_thread(lambda work: threading.Thread(target=work))} == {"outside"}
        assert threads.submit(copy_context().run, fate).result() == tx.id
        with outside():
            assert threads.submit(copy_context().run, fate).result() == "outside"
        assert fate() == tx.id
    assert fate() == "outside"


@pytest.mark.parametrize(("fails", "expected"), [(False, "outside"), (True, "ENDED")])
def test_tasks_join_and_are_refused_after_a_rollback(process: None, fails: bool, expected: str) -> None:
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


def test_a_generator_shares_its_transaction_with_its_consumer_until_the_block_ends(process: None) -> None:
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
    own = Covenant("http://127.0.0.1:1", {"orders": object}, follow_threads=False)
    own.run(None, fate)
    assert not caplog.records
    for _ in range(2):
        copy_context().run((tx := own.transaction()).__enter__)
        with outside():
            tx.__exit__(None, error, None)
    assert ["another context" in record.message for record in caplog.records] == [True]


def test_tasks_that_start_each_other_keep_no_old_transactions(process: None) -> None:
    context, made = copy_context(), weakref.WeakSet[object]()
    for _ in range(20):
        made.add(tx := covenant.transaction())
        context.run(tx.__enter__)
        own, context = context, context.copy()
        own.run(tx.__exit__, None, None, None)
    gc.collect()
    assert len(made) <= 2


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_worker_that_is_forked_in_a_block_is_outside(process: None) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as workers, covenant.transaction():
        assert workers.submit(fate).result() == "outside"


def test_the_use_of_an_inherited_transaction_gets_one_warning() -> None:
    program = """
import asyncio, concurrent.futures, sys, covenant_sql
covenant = covenant_sql.Covenant("http://127.0.0.1:1", dict(a=object))
with concurrent.futures.ThreadPoolExecutor() as threads, covenant.transaction() as tx:
    assert threads.submit(abs, 1).result() and asyncio.run(asyncio.to_thread(covenant.current)) is tx
    print("inherited", file=sys.stderr)
    assert [threads.submit(covenant.current).result() for _ in range(2)] == [tx] * 2
"""
    printed, warning = run(program).stderr.splitlines()
    assert printed == "inherited" and "follow_threads=False" in warning


def test_the_refusals_of_the_deprecated_rule_name_the_option() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as workers, following.transaction() as tx:
        job = workers.submit(current)
    with pytest.raises(Misuse, match=r"OUT_OF_REACH.*follow_threads=False"):
        job.result()
    with pytest.raises(Misuse, match=r"ENDED.*follow_threads=False"):
        tx.connection("orders")


def test_a_text_from_the_environment_is_not_taken_for_true() -> None:
    with pytest.raises(SetupError, match="follow_threads is 'False'"):
        Covenant("http://127.0.0.1:1", {"orders": object}, follow_threads="False")  # type: ignore[arg-type]
