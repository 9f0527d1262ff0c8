"""A driver or a framework that the library cannot work with is refused by name, before any work."""

from pathlib import Path

import pytest

from covenant_sql._versions import OLDEST

from .shop import items
from .test_django_processes import PROJECT, python

FIRST_USES = {
    "psycopg": "by_url()",
    "psycopg_pool": "import psycopg_pool; given(psycopg_pool.ConnectionPool(ORDERS, open=False))",
    "psycopg2": "import psycopg2.pool; given(psycopg2.pool.SimpleConnectionPool(0, 1, ORDERS))",
    "pymysql": "by_url()",
    "MySQLdb": "given(sqlalchemy.create_engine('mysql+mysqldb://'))",
    "asyncpg": "given(create_async_engine('postgresql+asyncpg://'))",
    "aiomysql": "given(create_async_engine('mysql+aiomysql://'))",
    "asyncmy": "given(create_async_engine('mysql+asyncmy://'))",
    "sqlalchemy": "given(engines()['orders'])",
    "django": f"from {PROJECT} import setup, models; models.create(1)",
    "httpx": "import covenant_sql.httpx",
}
# Django loads the default backend at its start to name a model's table, but our project's model has a `db_table`.
FIRST_MODEL = (
    f"from {PROJECT} import setup; import django.db.models as m; type('A', (m.Model,), dict(__module__='{PROJECT}'))"
)


def refusal(use: str, **variables: str) -> str:
    program = f"""
from sqlalchemy.ext.asyncio import create_async_engine
from databases.shop import *
from covenant_sql import AsyncCovenant, SetupError
given = lambda source: AsyncCovenant(COORDINATOR, dict(orders=source))
try:
    {use}
except SetupError as error:
    print(error)
"""
    return python("-c", program, **variables)


@pytest.mark.parametrize(
    ("module", "use"),
    [
        *(pytest.param(one, FIRST_USES[one], id=one) for one in sorted(OLDEST.keys() - {"fastapi"})),
        pytest.param("MySQLdb", FIRST_MODEL, id="second-alias-of-django"),
    ],
)
def test_a_version_that_is_too_old(module: str, use: str, tmp_path: Path) -> None:
    package, oldest = OLDEST[module]
    (record := tmp_path / f"{package.replace('-', '_')}-0.0.9.dist-info").mkdir()
    (record / "METADATA").write_text(f"Name: {package}\nVersion: 0.0.9\n")
    expected = f"UNSUPPORTED_VERSION: {package} 0.0.9 is too old for Covenant; install {oldest} or later\n"
    assert refusal(use, PYTHONPATH=str(tmp_path)) == expected


def test_a_version_that_lacks_a_hooked_method() -> None:
    said = refusal(f"del sqlalchemy.orm.Session._close_impl; {FIRST_USES['sqlalchemy']}")
    assert said.startswith("UNSUPPORTED_VERSION: SQLAlchemy 2.") and "lacks _close_impl" in said
    use = "Covenant(COORDINATOR, dict(stock=lambda: raw), keys_in='stock').run('key', print)"
    said = refusal(f"raw = mysql(); del type(raw)._read_packet; {use}")
    assert said.startswith("UNSUPPORTED_VERSION: PyMySQL 1.") and "lacks _read_packet" in said


def test_mysqlclient_before_more_results_works_alone_and_in_django(tmp_path: Path) -> None:
    python("-m", "pip", "install", "--no-deps", f"--target={tmp_path}", "mysqlclient==2.2.7")
    program = f"""
import MySQLdb
from {PROJECT} import setup, models
from django.db import transaction
with transaction.atomic():
    models.create(1)
print(MySQLdb.version_info[:2])
"""
    assert (python("-c", program, PYTHONPATH=str(tmp_path)), items()) == ("(2, 2)\n", [[1], [1]])
    tests = "databases/test_drivers.py", "-k", "of_mysqlclient or duplicate_counts"
    python("-m", "pytest", "-p", "no:cacheprovider", *tests, PYTHONPATH=str(tmp_path))


@pytest.mark.parametrize(("version", "ends_early"), [("0.117.1", True), ("0.118.0", False), ("0.120.4", False)])
def test_an_old_fastapi_is_refused_where_a_dependency_would_commit(tmp_path: Path, version: str, ends_early: bool) -> None:
    python("-m", "pip", "install", "--no-deps", f"--target={tmp_path}", f"fastapi=={version}", "starlette==0.48.0")
    program = """
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
from covenant_sql import SetupError
from databases.orm import App, place
app, api = App(), FastAPI()
def block():
    with app.covenant.transaction(), app.sessions() as session:
        yield session
def committing():
    with app.sessions() as session:
        yield session
        session.commit()
api.post("/1")(lambda session=Depends(block): (place(session, 1), session.commit()))
api.post("/2")(lambda session=Depends(committing): place(session, 2))
api.post("/3")(lambda session=Depends(committing): (place(session, 3), session.commit()))
def placed(session=Depends(committing)):
    place(session, 4)
    return session
api.post("/4")(lambda session=Depends(placed): session.commit())
for item in "1234":
    try:
        print(TestClient(api).post(item).status_code)
    except SetupError as error:
        print(error.message)
print(TestClient(api, raise_server_exceptions=False).post("2").status_code)
"""
    refused = f"fastapi {version} is too old for Covenant; install 0.121 or later"
    expected = [refused, "200" if ends_early else refused, "200", "200", "500"]
    assert python("-c", program, PYTHONPATH=str(tmp_path)).splitlines() == expected
    assert items() == [[2] * ends_early + [3, 4]] * 2
