"""Random programs with tenants, roles, hooks and a deferred trigger. They note the settings of each statement."""

from contextlib import ExitStack, closing, suppress

from django.db import connections, transaction
from sqlalchemy import event, text
from sqlalchemy.orm import sessionmaker

from covenant_sql import reason_of

from .orm import Cancelled
from .shop import sql

TENANTS = {"red": ("pg_read_all_stats", "other"), "blue": ("none", "information_schema"), "green": ("none", "stock")}
"""A role in PostgreSQL and a schema in MySQL for each."""
SEEN = "concat_ws(' ', current_setting('search_path'), current_user, nullif(current_setting('app.tenant', true), ''))"
LOOK = {"orders": f"SELECT {SEEN}", "stock": "SELECT concat_ws(' ', DATABASE(), @tenant)"}
WRITE = "INSERT INTO books.late DEFAULT VALUES"
BOOKS = f"""
    CREATE SCHEMA books; CREATE TABLE books.seen (line text); CREATE TABLE books.late ();
    CREATE FUNCTION books.note() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN INSERT INTO books.seen VALUES ({SEEN}); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER late AFTER INSERT ON books.late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION books.note();
    CREATE FUNCTION books.become(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', $1, true) $$;
    GRANT USAGE ON SCHEMA books TO PUBLIC; GRANT ALL ON ALL TABLES IN SCHEMA books TO PUBLIC"""
GRANTS = """GRANT USAGE ON SCHEMA covenant_agent TO pg_read_all_stats;
    GRANT ALL ON ALL TABLES IN SCHEMA covenant_agent TO pg_read_all_stats"""


def choosing(tenant, is_local=False, database="orders"):
    role, schema = TENANTS[tenant]
    if database == "stock":
        return [f"USE {schema}", f"SET @tenant = '{tenant}'"]
    verb = "SET LOCAL" if is_local else "SET"
    return [
        f"{verb} search_path = {tenant}",
        f"SELECT set_config('app.tenant', '{tenant}', {is_local})",
        f"{verb} ROLE {role}",
    ]


def result_of(run, *arguments):
    """The reason of its failure, what its statements have seen, and what its triggers have stored."""
    try:
        run.run(*arguments)
        reason = None
    except Exception as error:
        if (reason := reason_of(error)) != "OTHER_SETTINGS":
            raise
    return reason, run.seen, sorted(sql("orders", "DELETE FROM books.seen RETURNING line"))


def is_refused(ours, plain, program):
    """Asserts that a program has the same result as without Covenant, or was refused before it saw or stored another."""
    assert plain[0] is None
    assert ours in (plain, ("OTHER_SETTINGS", plain[1][: len(ours[1])], [])), f"{program} gave {ours}, and not {plain}"
    return bool(ours[0])


class Sessions:
    """Two sessions of an engine, one that is bound to a connection, and a plain connection."""

    HOOKS = (
        "statement",
        "statement local",
        "function local",
        "connect",
        "checkout",
        "checkout local",
        "checkin",
        "engine_connect",
        "begin local",
        "after_begin local",
        "before_cursor_execute",
    )
    KINDS = ("look", "look", "write", "write", "commit", "commit", "rollback", "close", "undo")

    def __init__(self, engine, database, hook):
        self.engine, self.database, self.make, self.tenant = engine, database, sessionmaker(engine), "green"
        self.hook, _, local = hook.partition(" ")
        self.is_local = bool(local)

        def on_driver(connection, *_, tenant=None):
            with closing(connection.cursor()) as cursor:
                for statement in choosing(tenant or self.tenant, self.is_local, database):
                    cursor.execute(statement)
            if not local:
                connection.commit()

        def on_cursor(_, cursor, *__):
            for statement in choosing(self.tenant, False, database):
                cursor.execute(statement)

        def on_connection(connection):
            self.send(connection, self.is_local)
            if not local:
                connection.commit()

        if self.hook == "after_begin":
            event.listen(self.make, self.hook, lambda _, __, connection: on_connection(connection))
        elif self.hook == "checkin":
            event.listen(engine, "checkout", lambda on, *_: self.tenant != "green" and on_driver(on))
            event.listen(engine, "checkin", lambda on, _: on and on_driver(on, tenant="green"))
            event.listen(engine, "connect", lambda on, _: on_driver(on, tenant="green"))
        elif self.hook not in ("statement", "function"):
            others = {"connect": on_driver, "checkout": on_driver, "before_cursor_execute": on_cursor}
            event.listen(engine, self.hook, others.get(self.hook, on_connection))

    def program(self, dice, is_uniform):
        """In one that `is_uniform`, each transaction of each user chooses the same tenant in the same way."""
        # Some hooks do not run for each transaction of a held connection.
        users = 2 if self.hook in ("checkout", "after_begin") and self.is_local and is_uniform else dice.choice([2, 4])
        usual, kinds = dice.choice(list(TENANTS)), self.KINDS + (() if is_uniform else ("choose", "choose_locally"))
        tenants = [usual] * 8 + ([] if is_uniform else list(TENANTS))
        return (
            users,
            usual,
            is_uniform,
            [(dice.choice(kinds), dice.randrange(users), dice.choice(tenants)) for _ in range(9)],
        )

    def send(self, user, is_local):
        by_function = [f"SELECT books.become('{self.tenant}')"] if self.hook == "function" and is_local else None
        for statement in by_function or choosing(self.tenant, is_local, self.database):
            user.execute(text(statement))

    def run(self, program, block):
        users, self.tenant, is_uniform, steps = program
        self.seen, self.writers, self.begun = [], set(), set()
        with ExitStack() as stack:
            stack.callback(self.engine.dispose)
            held = [stack.enter_context(self.engine.connect()) for _ in range(users - 2)]
            self.users = [
                stack.enter_context(self.make(**named)) for named in [{}, {}, *({"bind": one} for one in held[:1])]
            ]
            self.users += held[1:]
            with block:
                for kind, at, self.tenant in steps:
                    is_by_hand = self.hook in ("statement", "function") and (
                        is_uniform or kind != "look" or not self.is_local
                    )
                    if (
                        is_by_hand
                        and self.users[at] not in self.begun
                        and kind in ("look", "write", "undo", "choose_locally")
                    ):
                        self.send(self.users[at], self.is_local)
                        self.begun.add(self.users[at])
                    getattr(self, kind)(self.users[at])
                for user in self.users:
                    user.commit()
            for user in self.users[2:]:
                self.look(user)

    def look(self, user):
        self.seen.append(user.scalar(text(LOOK[self.database])))

    def write(self, user):
        if self.database == "orders":
            user.execute(text(WRITE))
            self.writers.add(user)

    def choose(self, user):
        # Which user of a pool gets a lasting setting is a matter of chance.
        if user in self.users[2:]:
            self.send(user, False)

    def choose_locally(self, user):
        if self.database == "orders":
            self.send(user, True)

    def commit(self, user):
        user.commit()
        self.writers.discard(user)
        self.begun.discard(user)

    def rollback(self, user):
        if user not in self.writers and self.database == "orders":
            user.rollback()
        self.commit(user)

    def close(self, user):
        if user not in self.users[3:]:
            self.rollback(user)
            user.close()

    def undo(self, user):
        savepoint = user.begin_nested()
        self.choose_locally(user)
        self.look(user)
        savepoint.rollback()


class Aliases:
    """Blocks of two aliases inside one of the second. The first chooses tenants: by statements, or through its backend."""

    def __init__(self, first, second, outside):
        self.first, self.second, self.outside = first, second, outside

    @classmethod
    def program(cls, dice, tenants, depth=0):
        kinds = (
            ["first", "first", "second"] * (2 - depth)
            + ["choose", "look", "write", "outside"]
            + ["choose_locally"] * (len(tenants) > 1)
        )
        inner = lambda kind: cls.program(dice, tenants, depth + 1) if kind in ("first", "second") else None  # noqa: E731
        return [(kind, dice.choice(tenants), inner(kind), dice.random() < 0.3) for kind in dice.choices(kinds, k=3)]

    def run(self, program, usual, leader):
        self.seen = []
        self.choose(usual, False)
        with transaction.atomic(getattr(self, leader)):
            self.steps(program, leader == "first", True)

    def choose(self, tenant, is_local):
        if hasattr(wrapper := connections[self.first], "set_schema"):
            wrapper.set_schema(tenant)
            return
        for statement in choosing(tenant, is_local):
            wrapper.cursor().execute(statement)

    def look(self):
        with connections[self.first].cursor() as cursor:
            cursor.execute(LOOK["orders"])
            self.seen.append(cursor.fetchone())

    def steps(self, steps, has_block, may_write):
        for kind, tenant, inner, is_cancelled in steps:
            if inner:
                with suppress(Cancelled), transaction.atomic(getattr(self, kind)):
                    # The second alias's rollback undoes the first one's writes too, by design.
                    self.steps(inner, has_block or kind == "first", may_write and not is_cancelled)
                    if is_cancelled:
                        raise Cancelled
            elif kind == "outside":
                with self.outside():
                    self.look()
                    with transaction.atomic(self.first):
                        self.look()
            elif kind == "write" and may_write:
                connections[self.first].cursor().execute(WRITE)
            elif kind.startswith("choose"):
                self.choose(tenant, has_block and kind == "choose_locally")
            if inner or kind == "look":
                self.look()
