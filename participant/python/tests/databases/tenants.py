"""Random programs that change their tenant, and note the schema, the role and a variable at each statement."""

from contextlib import ExitStack, closing, suppress

from django.db import connections, transaction
from sqlalchemy import event, text
from sqlalchemy.orm import sessionmaker

from .orm import Cancelled

TENANTS = {"red": ("pg_read_all_stats", "other"), "blue": ("none", "information_schema"), "green": ("none", "stock")}
"""A role in PostgreSQL and a schema in MySQL for each."""
LOOK = {
    "orders": "SELECT current_setting('search_path'), current_user, coalesce(current_setting('app.tenant', true), '')",
    "stock": "SELECT DATABASE(), CURRENT_ROLE(), @tenant",
}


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


class Sessions:
    """Two sessions of an engine, one that is bound to a connection, and a plain connection."""

    HOOKS = (
        "statement",
        "connect",
        "checkout",
        "checkout local",
        "engine_connect",
        "begin local",
        "after_begin local",
        "before_cursor_execute",
    )
    KINDS = (*["look"] * 4, "choose", "choose_locally", "commit", "commit", "rollback", "close", "undo")

    def __init__(self, engine, database, hook):
        self.engine, self.database, self.make, self.tenant = engine, database, sessionmaker(engine), "green"
        name, _, local = hook.partition(" ")

        def on_driver(connection, *_):
            with closing(connection.cursor()) as cursor:
                on_cursor(None, cursor)
            if not local:
                connection.commit()

        def on_cursor(_, cursor, *__):
            for statement in choosing(self.tenant, bool(local), database):
                cursor.execute(statement)

        def on_connection(connection):
            self.send(connection, bool(local))
            if not local:
                connection.commit()

        if name == "after_begin":
            event.listen(self.make, name, lambda _, __, connection: on_connection(connection))
        elif name != "statement":
            others = {"connect": on_driver, "checkout": on_driver, "before_cursor_execute": on_cursor}
            event.listen(engine, name, others.get(name, on_connection))

    @classmethod
    def program(cls, dice):
        return [(dice.choice(cls.KINDS), dice.randrange(4), dice.choice(list(TENANTS))) for _ in range(30)]

    def send(self, user, is_local):
        for statement in choosing(self.tenant, is_local, self.database):
            user.execute(text(statement))

    def run(self, program, block):
        self.seen, self.tenant = [], "red"
        with ExitStack() as stack:
            held = [stack.enter_context(self.engine.connect()) for _ in range(2)]
            self.send(held[0], False)
            held[0].commit()
            self.users, self.tenant = [self.make(), self.make(), self.make(bind=held[0]), held[1]], "green"
            with suppress(Cancelled), block:
                for kind, at, self.tenant in program:
                    getattr(self, kind)(self.users[at])
                for user in self.users:
                    user.commit()
                if self.tenant == "blue":
                    raise Cancelled
            for user in [*self.users, stack.enter_context(self.make())]:
                self.look(user)
            for user in self.users:
                user.close()
        self.engine.dispose()
        return self.seen

    def look(self, user):
        self.seen.append(tuple(user.execute(text(LOOK[self.database])).one()))

    def choose(self, user):
        # Which user of a pool gets a lasting setting is a matter of chance.
        if user in self.users[2:]:
            self.send(user, False)

    def choose_locally(self, user):
        if self.database == "orders":
            self.send(user, True)

    def commit(self, user):
        user.commit()

    def rollback(self, user):
        user.commit() if self.database == "stock" else user.rollback()

    def close(self, user):
        if user is not self.users[3]:
            self.rollback(user)
            user.close()

    def undo(self, user):
        savepoint = user.begin_nested()
        self.choose_locally(user)
        self.look(user)
        if self.database == "orders":
            self.look(self.users[0])
        savepoint.rollback()


class Aliases:
    """Blocks of two aliases, of which the first chooses tenants: by statements, or through its backend."""

    def __init__(self, first, second, outside):
        self.first, self.second, self.outside = first, second, outside

    @classmethod
    def program(cls, dice, depth=0):
        kinds = dice.choices(["choose", "choose_locally", "look", "outside"] + ["first", "second"] * (3 - depth), k=3)
        inner = lambda kind: cls.program(dice, depth + 1) if kind in ("first", "second") else None  # noqa: E731
        return [(kind, dice.choice(list(TENANTS)), inner(kind), dice.random() < 0.5) for kind in kinds]

    def run(self, program):
        self.seen = []
        self.choose("green", False)
        self.steps(program, False)
        return self.seen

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

    def steps(self, steps, has_block):
        for kind, tenant, inner, is_odd in steps:
            if inner:
                with suppress(Cancelled), transaction.atomic(getattr(self, kind)):
                    self.steps(inner, has_block or kind == "first")
                    if is_odd:
                        raise Cancelled
            elif kind == "outside":
                with self.outside():
                    self.look()
                    with transaction.atomic(self.first):
                        self.look()
            elif kind != "look":
                self.choose(tenant, has_block and kind == "choose_locally")
            if inner or is_odd:
                self.look()
