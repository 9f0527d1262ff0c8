"""What follows a handler of FastAPI keeps its dependencies, and its writes are saved."""

import asyncio
from types import SimpleNamespace

import httpx
import pytest
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, responses
from fastapi.responses import FileResponse, StreamingResponse
from fastapi.testclient import TestClient
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, scoped_session

from covenant_sql import AsyncCovenant, Covenant, Misuse
from covenant_sql.sqlalchemy import manage

from .orm import INSERT, MODELS, InOrders, InStock, Order, async_engines, place
from .shop import BOTH, COORDINATOR, items
from .test_orm_commits import seats  # noqa: F401
from .test_orm_escapes import engines_of
from .test_orm_frameworks import app, dependencies_of, post, statuses  # noqa: F401

# ruff: noqa: B008, F811
STYLES = ["in_a_block", "in_a_block_on_the_loop", "with_begin", "with_commit"]


def later(way, tasks, work):
    return tasks.add_task(work) if way == "task" else StreamingResponse(str(work()) for _ in range(1))


@pytest.mark.usefixtures("seats")
@pytest.mark.parametrize("holder", ["session", "unmanaged", "connection"])
@pytest.mark.parametrize("way", ["task", "stream", "generator", "complete"])
def test_one_database_commits_before_the_response(holder, way):
    api, seen = FastAPI(), []

    def committing(item: int):
        with engine.connect() if holder == "connection" else Session(engine) as one:
            one.execute(INSERT if item else text("SELECT 1"), {"id": item})
            yield
            one.commit()

    def look():
        seen.append(items()[0])

    def generator():
        yield look()

    def order(tasks: BackgroundTasks):
        return None if way == "complete" else later(way, tasks, look)

    api.post("/{item}", dependencies=[Depends(committing)])(generator if way == "generator" else order)
    with engines_of() as engines:
        engine = engines["orders"]
        covenant = Covenant(COORDINATOR, {"orders": engine})
        if holder != "unmanaged":
            manage(covenant)
        assert statuses(api, "/0", "/1", "/2") == [200, 200, 500]
    assert (seen[1:], items()) == ([] if way == "complete" else [[1]], [[1], []])


@pytest.mark.parametrize("cure", ["complete", "function"])
def test_a_later_dependency_loses_no_write_and_can_veto(app, cure):
    state = SimpleNamespace()

    def committing():
        with app.sessions() as state.session:
            yield state.session
            state.session.commit()

    def audit(item: int):
        yield
        place(state.session, item + 1)
        assert item == 1

    later = Depends(audit, scope="function" if cure == "function" else None)

    @(api := FastAPI()).post("/{item}", dependencies=[Depends(committing), later])
    def order(item: int, tasks: BackgroundTasks):
        place(state.session, item)
        if cure != "complete":
            tasks.add_task(int)

    assert (statuses(api, "/1", "/3"), items()) == ([200, 500], [[1, 2]] * 2)


@pytest.mark.parametrize("way", ["task", "stream"])
@pytest.mark.parametrize("in_third", [None, "session", "connection"])
def test_a_later_dependency_without_work_is_refused_before_any_commit(app, way, in_third):
    api, seen, committing = FastAPI(), [], dependencies_of(app)["with_commit"]

    def lock():
        yield

    def third():
        engine = app.engines["orders"]
        with engine.connect() if in_third == "connection" else Session(engine) as one:
            if in_third:
                one.execute(INSERT, {"id": 2})
            yield one
            one.commit()

    @api.post("/")
    def order(tasks: BackgroundTasks, session=Depends(committing), _=Depends(lock), __=Depends(third)):
        place(session)
        return later(way, tasks, lambda: seen.append("ran"))

    with pytest.raises(Misuse, match=r'DEPENDENCY_ORDER.*declare lock before.*scope="function"') as raised:
        TestClient(api).post("/")
    assert (raised.value.effect, seen, items()) == ("nothing", [], [[], []])


def test_a_dependency_before_the_block_stays_open_also_after_a_session(app):
    api, seen = FastAPI(), []

    def plain():
        with app.sessions() as session:
            yield session

    def lock():
        yield
        seen.append("released")

    def block():
        with app.covenant.transaction():
            yield

    @api.post("/")
    def order(tasks: BackgroundTasks, session=Depends(plain), _=Depends(lock), __=Depends(block)):
        place(session)
        tasks.add_task(lambda: seen.append(items()))

    assert (statuses(api, "/"), seen) == ([200], [[[1], [1]], "released"])


def test_a_tasks_write_commits_although_an_earlier_dependency_had_to_end_too(app):
    def hidden():
        with app.sessions() as session:
            place(session, 1)
            yield
            session.commit()

    @(api := FastAPI()).post("/", dependencies=[Depends(hidden)])
    def order(tasks: BackgroundTasks, session=Depends(dependencies_of(app)["with_commit"])):
        place(session, 2)
        tasks.add_task(place, session, 3)

    assert (statuses(api, "/"), items()) == ([200], [[1, 2, 3]] * 2)


def test_a_tasks_write_commits_after_an_early_commit_of_one_database(app):
    api = FastAPI()

    def committing():
        with Session(app.engines["stock"]) as session, session.begin():
            yield session

    @api.post("/")
    def order(tasks: BackgroundTasks, session=Depends(committing)):
        session.execute(INSERT, {"id": 1})
        tasks.add_task(lambda: session.execute(INSERT, {"id": items()[1][0] + 1}))

    assert (statuses(api, "/"), items()) == ([200], [[], [1, 2]])


@pytest.mark.usefixtures("seats")
@pytest.mark.parametrize("name", STYLES)
def test_a_complete_response_waits_for_the_commit_of_one_database(app, name):
    api = FastAPI()

    @api.post("/{item}")
    def order(item: int, session=Depends(dependencies_of(app)[name])):
        session.add(Order(id=item))

    assert (statuses(api, "/1", "/2"), items()) == ([200, 500], [[1], []])


@pytest.mark.parametrize("name", [*STYLES, "scoped", "without_commit"])
@pytest.mark.parametrize("way", ["task", "stream"])
def test_later_writes_commit_if_the_dependency_did(app, name, way):
    api, registry = FastAPI(), scoped_session(app.sessions, scopefunc=int)

    def scoped():
        yield
        registry.commit()
        registry.remove()

    def without_commit():
        with app.sessions() as session:
            yield session

    dependency = {**dependencies_of(app), "scoped": scoped, "without_commit": without_commit}[name]

    @api.post("/{item}")
    def order(item: int, tasks: BackgroundTasks, session=Depends(dependency)):
        def write():
            place(session or registry, item + 1)
            (session or registry).flush()
            assert item == 1

        place(session or registry, item)
        return later(way, tasks, write)

    post(api, "/1", "/3")
    assert not registry.registry.has()
    assert items() == [[] if name == "without_commit" else [1, 2, 3]] * 2


@pytest.mark.parametrize("name", STYLES)
@pytest.mark.parametrize("databases", [BOTH[:1], BOTH])
def test_an_unrelated_dependency_must_come_first_to_outlast_the_response(app, tmp_path, name, databases):
    api, dependency, path = FastAPI(), dependencies_of(app)[name], tmp_path / "invoice"

    async def invoice():
        path.write_text("paid")
        try:
            yield path
        finally:
            path.unlink()

    @api.post("/1")
    def first(file=Depends(invoice), session=Depends(dependency)):
        session.add_all(MODELS[one](id=1) for one in databases)
        return FileResponse(file)

    @(router := APIRouter()).post("/2")
    def last(session=Depends(dependency), file=Depends(invoice)):
        session.add_all(MODELS[one](id=2) for one in databases)
        return str(file)

    api.include_router(router, default_response_class=FileResponse)
    assert [response.text for response in post(api, "/1", "/2")] == ["paid", "Internal Server Error"]
    assert (items(), path.exists()) == ([[1] * (one in databases) for one in BOTH], False)


def test_a_unit_of_work_under_asyncio():
    api, engines, seen = FastAPI(), async_engines(), []
    manage(AsyncCovenant(COORDINATOR, engines))

    async def repository():
        async with AsyncSession(binds={InOrders: engines["orders"], InStock: engines["stock"]}) as session:
            yield SimpleNamespace(session=session)

    async def committing(made=Depends(repository)):
        yield
        await made.session.commit()

    async def unrelated():
        yield
        seen.append("ended")

    @api.post("/", dependencies=[Depends(unrelated), Depends(committing)])
    async def order(tasks: BackgroundTasks, made=Depends(repository)):
        place(made.session, 1)
        tasks.add_task(lambda: seen.append(items()))
        tasks.add_task(place, made.session, 2)

    async def main():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(api)) as client:
            await client.post("http://shop/")
        for engine in engines.values():
            assert not engine.pool.checkedout()
            await engine.dispose()

    asyncio.run(main())
    assert (seen, items()) == ([[[1], [1]], "ended"], [[1, 2], [1, 2]])


def test_a_dependency_inside_a_block_ends_inside_it(app):
    def transaction():
        with app.covenant.transaction():
            yield

    def audit():
        yield
        with app.engines["stock"].begin() as connection:
            connection.execute(INSERT, {"id": 9})

    def closing():
        with app.sessions() as session:
            yield session

    api = FastAPI(dependencies=[Depends(transaction), Depends(audit, scope="function")])

    @api.post("/{item}")
    def order(item: int, tasks: BackgroundTasks, session=Depends(closing)):
        place(session, item)
        session.commit()
        # Nobody commits this.
        tasks.add_task(place, session, 5)

    assert (statuses(api, "/1", "/2"), items()) == ([200, 500], [[1], [1, 9]])


def test_a_session_that_only_a_task_uses_must_come_first(app):
    api = FastAPI()

    def journal():
        with Session(app.engines["orders"]) as session:
            yield session
            if session.in_transaction():
                session.commit()

    @api.post("/last")
    def last(tasks: BackgroundTasks, session=Depends(dependencies_of(app)["with_commit"]), other=Depends(journal)):
        place(session)
        tasks.add_task(other.add, Order(id=2))

    @api.post("/first")
    def first(tasks: BackgroundTasks, other=Depends(journal), session=Depends(dependencies_of(app)["with_commit"])):
        last(tasks, session, other)

    assert (statuses(api, "/last", "/first"), items()) == ([500, 200], [[1, 2], [1]])


def test_a_handler_that_is_a_stream_begins_after_the_commit(app):
    api, seen = FastAPI(), []

    def placed(session=Depends(dependencies_of(app)["with_commit"])):
        place(session, 1)
        return session

    # Older versions have no server-sent events.
    @api.post("/", response_class=getattr(responses, "EventSourceResponse", responses.JSONResponse))
    def order(session=Depends(placed)):
        seen.append(items())
        place(session, 2)
        yield "placed"

    assert (statuses(api, "/"), seen, items()) == ([200], [[[1], [1]]], [[1, 2], [1, 2]])
