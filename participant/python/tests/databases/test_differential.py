"""Runs the same random program with and without Covenant. The variable SEED chooses other programs."""

from contextlib import ExitStack, nullcontext

import pytest
from django.test import modify_settings, override_settings
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

from covenant_sql import Covenant, outside
from covenant_sql.sqlalchemy import manage

from .django_shop import setup  # noqa: F401
from .orm import MODELS, application
from .programs import DjangoRun, SessionRun
from .shop import BOTH, COORDINATOR, engine_url, sql
from .tenants import BOOKS, GRANTS, TENANTS, Aliases, Sessions, is_refused, result_of
from .test_django import added_alias, closed_connections  # noqa: F401
from .test_orm_escapes import engines_of
from .test_orm_random import RUNS, dice  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")
SESSIONS = ("engines", "connections", "twophase")


def assert_same(ours, plain, program):
    """PostgreSQL answers the commit after a caught error with a silent rollback. Only there does Covenant raise instead."""
    until = next(iter(ours.swallowed), None)
    assert (ours.seen[:until], ours.rows) == (plain.seen[:until], plain.rows), repr(program)


@pytest.mark.parametrize("database", BOTH)
def test_django_with_one_database(dice, database):
    for _ in range(RUNS):
        for step in DjangoRun.program(dice, [database]):
            assert_same(DjangoRun("default", "stock").run([step]), DjangoRun("plain", "plain_stock").run([step]), step)


def test_django_with_two_databases(dice, monkeypatch):
    # DDL on MySQL commits a part of its block by design.
    monkeypatch.setattr(DjangoRun, "definition", DjangoRun.read)
    saved = set()
    for _ in range(2 * RUNS):
        for step in DjangoRun.program(dice, BOTH):
            ours, plain = DjangoRun("default", "stock").run([step]), DjangoRun("plain", "plain_stock").run([step])
            # Django itself drops the rows of a block in which an error of that block's alias was caught.
            assert ours.reported & plain.rows <= ours.rows <= ours.reported, repr(step)
            saved.add(len({database for database, _ in ours.rows}))
    assert 2 in saved


def run_session(engines, databases, kind, program):
    with ExitStack() as stack:
        connect = (lambda engine: stack.enter_context(engine.connect())) if kind == "connections" else lambda engine: engine
        binds = {MODELS[name]: connect(engines[name]) for name in databases}
        return SessionRun(Session(binds=binds, twophase=kind == "twophase")).run(program)


@pytest.mark.parametrize("kind", SESSIONS)
@pytest.mark.parametrize("database", BOTH)
def test_sqlalchemy_with_one_database(dice, database, kind):
    with application() as app, engines_of() as engines:
        for _ in range(RUNS):
            program = SessionRun.program(dice, [database])
            ours, plain = (run_session(one, [database], kind, program) for one in (app.engines, engines))
            # That error follows the events of its rollback.
            ours.swallowed = [at - ours.seen[at::-1].index("after_rollback") for at in ours.swallowed]
            assert_same(ours, plain, program)


@pytest.mark.parametrize("kind", SESSIONS)
def test_sqlalchemy_with_two_databases(dice, kind):
    saved = set()
    with application() as app:
        for _ in range(4 * RUNS):
            ours = run_session(app.engines, BOTH, kind, program := SessionRun.program(dice, BOTH))
            assert ours.rows == ours.reported, repr(program)
            saved.add(len({database for database, _ in ours.rows}))
    assert 2 in saved


@pytest.fixture
def books():
    sql("orders", f"{BOOKS}; {GRANTS}")
    yield
    sql("orders", "DROP SCHEMA books CASCADE; " + GRANTS.replace("GRANT", "REVOKE").replace(" TO ", " FROM "))


@pytest.mark.parametrize(
    ("database", "hook"),
    [(name, hook) for name in BOTH for hook in Sessions.HOOKS if name == "orders" or "local" not in hook],
)
def test_sqlalchemy_with_tenants(dice, books, database, hook):
    refusals = []
    for run in range(RUNS // 2):
        plain = Sessions(
            create_engine(engine_url(database), **({"poolclass": NullPool} if hook == "connect" else {})), database, hook
        )
        program = plain.program(dice, is_uniform := run % 2 == 0)
        # A full pool has the held connections, and one for the branch.
        size = {"pool_size": program[0] - 1, "max_overflow": dice.choice([0, 5]), "pool_timeout": 5}
        ours = Sessions(
            create_engine(engine_url(database), **({"poolclass": NullPool} if hook == "connect" else size)), database, hook
        )
        covenant = manage(Covenant(COORDINATOR, {database: ours.engine}, keys_in=database))
        block = covenant.transaction(key=f"run {run}" if dice.random() < 0.3 else None)
        refusals.append(is_refused(result_of(ours, program, block), result_of(plain, program, nullcontext()), program))
        assert not (refusals[-1] and is_uniform), repr(program)
    assert refusals.count(False) >= RUNS // 4


@pytest.mark.parametrize("backend", ["plain", "django-tenants", "django-tenants that sets once"])
def test_django_with_tenants(dice, books, backend):
    engines = f"{__package__}.django_shop.tenant_backend", "django_tenants.postgresql_backend"
    refusals = []
    with (
        modify_settings(INSTALLED_APPS={"append": "django.contrib.contenttypes"}),
        override_settings(TENANT_LIMIT_SET_CALLS="once" in backend),
        nullcontext("default") if backend == "plain" else added_alias("ours", "default", ENGINE=engines[0]) as ours,
        nullcontext("plain") if backend == "plain" else added_alias("theirs", "plain", ENGINE=engines[1]) as plain,
    ):
        for run in range(RUNS):
            usual, leader = dice.choice(list(TENANTS)), dice.choice(["first", "second"])
            program = Aliases.program(dice, list(TENANTS) if run % 2 else [usual]), usual, leader
            right = result_of(Aliases(plain, "plain_stock", nullcontext), *program)
            refusals.append(is_refused(result_of(Aliases(ours, "stock", outside), *program), right, program))
            assert run % 2 or not refusals[-1], repr(program)
    assert any(refusals)
