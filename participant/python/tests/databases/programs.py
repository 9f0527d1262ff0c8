"""Random programs that know nothing of Covenant, and what an application sees when it runs them."""

from collections import namedtuple
from contextlib import nullcontext
from itertools import count
from unittest.mock import ANY

from django.db import connections, transaction
from psycopg.errors import PipelineAborted
from sqlalchemy import event, select, text

from covenant_sql import reason_of

from .django_shop.models import Item
from .orm import INSERT, MODELS, Cancelled
from .shop import BOTH, items, sql

Step = namedtuple("Step", "kind database item is_caught inner")
TAKEN = 0
"""Both databases have this item before a program runs."""


class Run:
    """Each method that `KINDS` names is a step. It returns the rows that the application may believe to be saved."""

    KINDS: tuple[str, ...]
    BLOCKS: tuple[str, ...]

    @classmethod
    def program(cls, dice, databases):
        numbers = count(1)

        def steps(depth):
            kinds = cls.KINDS + cls.BLOCKS * (8, 2, 1, 0)[depth]
            for kind in dice.choices(kinds, k=dice.randint(2, 5)):
                inner = list(steps(depth + 1)) if kind in cls.BLOCKS else []
                yield Step(kind, dice.choice(databases), next(numbers), not depth or dice.random() < 0.8, inner)

        return list(steps(0))

    def run(self, program):
        for database in BOTH:
            sql(database, "DELETE FROM item")
            sql(database, f"INSERT INTO item (id) VALUES ({TAKEN})")
        self.seen, self.swallowed = [], []
        self.reported = self.steps(program)
        self.rows = {(name, item) for name, found in zip(BOTH, items(), strict=True) for item in found if item != TAKEN}
        return self

    def steps(self, steps):
        rows = set()
        for step in steps:
            try:
                rows |= getattr(self, step.kind)(step) or set()
                self.seen.append((step.item, "done"))
            except Exception as error:
                if reason_of(error) == "STATEMENT_FAILED":
                    self.swallowed.append(len(self.seen))
                # Depending on timing, psycopg raises this in the place of a batch's real error, also without Covenant.
                is_hidden = isinstance(error.__cause__, PipelineAborted)
                self.seen.append((step.item, ANY if is_hidden else type(error).__name__))
                if not step.is_caught:
                    raise
        return rows

    def cancel(self, step):
        raise Cancelled


class DjangoRun(Run):
    KINDS = (*["create", "callback"] * 4, "bulk", "raw", "read", "iterate", "get_or_create", "cancel", "undo")
    KINDS += ("duplicate", "bulk_duplicate", "raw_duplicate", "null", "definition")
    BLOCKS = ("atomic", "atomic", "without_savepoint")

    def __init__(self, *aliases):
        self.aliases = dict(zip(BOTH, aliases, strict=True))

    def objects(self, step):
        return Item.objects.using(self.aliases[step.database])

    def create(self, step):
        return {(step.database, self.objects(step).create(id=step.item).id)}

    def bulk(self, step):
        return {(step.database, one.id) for one in self.objects(step).bulk_create([Item(step.item), Item(-step.item)])}

    def get_or_create(self, step):
        return {(step.database, self.objects(step).get_or_create(id=step.item)[0].id)}

    def raw(self, step):
        connections[self.aliases[step.database]].cursor().execute("INSERT INTO item (id) VALUES (%s)", [step.item])
        return {(step.database, step.item)}

    def definition(self, step):
        connections[self.aliases[step.database]].cursor().execute("DROP TABLE IF EXISTS missing")

    def duplicate(self, step):
        self.create(step._replace(item=TAKEN))

    def raw_duplicate(self, step):
        self.raw(step._replace(item=TAKEN))

    def bulk_duplicate(self, step):
        self.objects(step).bulk_create([Item(step.item), Item(TAKEN)], batch_size=1)

    def null(self, step):
        self.objects(step).filter(id=TAKEN).update(n=None)

    def read(self, step):
        self.seen.append(sorted(one.id for one in self.objects(step)))

    def iterate(self, step):
        self.seen.append(sorted(one.id for one in self.objects(step).iterator(chunk_size=2)))

    def callback(self, step):
        transaction.on_commit(lambda: self.seen.append((step.item, items())), using=self.aliases[step.database])

    def undo(self, step):
        with transaction.atomic(alias := self.aliases[step.database]):
            self.create(step)
            self.callback(step)
            transaction.set_rollback(True, alias)

    def atomic(self, step, savepoint=True):
        with transaction.atomic(self.aliases[step.database], savepoint):
            return self.steps(step.inner)

    def without_savepoint(self, step):
        return self.atomic(step, savepoint=False)


class SessionRun(Run):
    KINDS = (*["add", "raw"] * 4, "flush", "read", "cancel", "duplicate", "raw_duplicate", "definition")
    BLOCKS = ("nested",)
    EVENTS = ("after_begin", "after_flush", "before_commit", "after_commit", "after_rollback", "after_transaction_end")

    def __init__(self, session):
        self.session = session
        for name in self.EVENTS:
            event.listen(session, name, lambda *_, name=name: self.seen.append(name))

    @classmethod
    def program(cls, dice, databases):
        ends = dice.choices(("commit", "commit", "begin", "rollback", "close"), k=2)
        steps = super().program(dice, databases)
        return [Step(end, None, -at, True, steps[at::2]) for at, end in enumerate(ends)]

    def execute(self, step, statement, **values):
        return self.session.execute(statement, values, bind_arguments={"mapper": MODELS[step.database]})

    def add(self, step):
        self.session.add(MODELS[step.database](id=step.item))
        return {(step.database, step.item)}

    def raw(self, step):
        self.execute(step, INSERT, id=step.item)
        return {(step.database, step.item)}

    def definition(self, step):
        self.execute(step, text("DROP TABLE IF EXISTS missing"))

    def duplicate(self, step):
        self.add(step._replace(item=TAKEN))
        self.flush(step)

    def raw_duplicate(self, step):
        self.raw(step._replace(item=TAKEN))

    def flush(self, step):
        self.session.flush()

    def read(self, step):
        self.seen.append(sorted(self.session.scalars(select(MODELS[step.database].id))))

    def nested(self, step):
        # After a failed flush, the end of `with` would neither raise nor drop what was added since.
        savepoint = self.session.begin_nested()
        try:
            rows = self.steps(step.inner)
            savepoint.commit()
        except Exception:
            savepoint.rollback()
            raise
        return rows

    def commit(self, step, begin=nullcontext):
        with self.session, begin():
            rows = self.steps(step.inner)
            self.session.commit()
        return rows

    def begin(self, step):
        return self.commit(step, self.session.begin)

    def rollback(self, step):
        try:
            self.steps(step.inner)
        finally:
            self.session.rollback()

    def close(self, step):
        with self.session:
            self.steps(step.inner)
