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
from .shop import BOTH, COORDINATOR, SEED, engine_url, sql
from .tenant_programs import CHOICES, LOOK, SCHEMA, programs, result_of
from .tenants import Aliases, Sessions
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


@pytest.mark.parametrize(
    ("database", "hook"),
    [(name, hook) for name in BOTH for hook in Sessions.HOOKS if name == "orders" or "local" not in hook],
)
def test_sqlalchemy_with_tenants(dice, database, hook):
    options = {"poolclass": NullPool} if hook == "connect" else {}
    ours, plain = (Sessions(create_engine(engine_url(database), **options), database, hook) for _ in range(2))
    covenant = manage(Covenant(COORDINATOR, {database: ours.engine}, keys_in=database))
    for run in range(RUNS // 10):
        program, block = Sessions.program(dice), covenant.transaction(key=f"run {run}" if run % 2 else None)
        assert ours.run(program, block) == plain.run(program, nullcontext()), repr(program)


@pytest.mark.parametrize("backend", ["plain", "django-tenants", "django-tenants that sets once"])
def test_django_with_tenants(dice, backend):
    engines = f"{__package__}.django_shop.tenant_backend", "django_tenants.postgresql_backend"
    with (
        modify_settings(INSTALLED_APPS={"append": "django.contrib.contenttypes"}),
        override_settings(TENANT_LIMIT_SET_CALLS="once" in backend),
        nullcontext("default") if backend == "plain" else added_alias("ours", "default", ENGINE=engines[0]) as ours,
        nullcontext("plain") if backend == "plain" else added_alias("theirs", "plain", ENGINE=engines[1]) as plain,
    ):
        for _ in range(RUNS // 3):
            program = Aliases.program(dice)
            assert Aliases(ours, "stock", outside).run(program) == Aliases(plain, "plain_stock", nullcontext).run(program)


@pytest.mark.parametrize("kind", ["no hook", "django"])
@pytest.mark.parametrize("harmless", [LOOK, "SET LOCAL work_mem TO DEFAULT"])
def test_a_statement_that_changes_no_setting_gives_no_trigger_a_later_tenant(kind, harmless):
    first, second = (("INSERT INTO books.a VALUES (1)", ()), ("INSERT INTO books.b VALUES (2)", ()))
    program = kind, False, [[first], [first, (harmless, ())], [*CHOICES[2], second]]
    sql("orders", SCHEMA)
    try:
        assert result_of(program, True)[2] == ["a 1 app", "a 1 app", "b 2 app red"]
    finally:
        sql("orders", "DROP SCHEMA books CASCADE")


def test_a_deferred_trigger_gets_the_settings_of_its_rows_or_nothing_commits():
    sql("orders", SCHEMA)
    try:
        results = [(one, result_of(one, False), result_of(one, True)) for one in programs(SEED, 6 * RUNS)]
    finally:
        sql("orders", "DROP SCHEMA books CASCADE")
    for program, right, ours in results:
        assert right[0] is None, program
        assert ours in (right, ["OTHER_SETTINGS", right[1], []]), program
        # Only a trigger whose rows have several settings cannot get them.
        seen = {(line[0], line[4:]) for line in right[2]}
        assert ours == right or len(seen) > len(dict(seen)), program
    assert len(results) / 2 < sum(ours == right for _, right, ours in results) < len(results)
