"""Runs random transactions that reach both databases in every way, and checks each against what it must leave."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from itertools import count
from typing import Any

from django.db import DatabaseError, IntegrityError, connections, transaction
from django.db.models.signals import post_save

from covenant_sql import Error
from covenant_sql.django import covenant

from .models import ALIASES, Item, create, found

INSERT = "INSERT INTO item (id, n) VALUES (%s, 0)"
MAX_DEPTH, MAX_STEPS = 4, 5
Effect = tuple[str, int]


class Cancelled(Exception):
    pass


def copy_to_other_alias(instance: Item, using: str, **_: object) -> None:
    if instance.n:
        create(instance.id, tuple(set(ALIASES) - {using}))


class Run:
    """One transaction. Its steps return their effects: a row in an alias, a callback or an event."""

    def __init__(self, chance: random.Random, subject: str) -> None:
        self._chance, self._subject, self._numbers = chance, subject, count(1)
        self._early = {alias: connections[alias].cursor() for alias in ALIASES}
        self._drivers = {alias: connections[alias].connection.cursor() for alias in ALIASES}
        self._called: list[Effect] = []
        self._is_doomed = False

    def _ways(self, alias: str, item: int) -> list[Callable[[], object]]:
        rows, tx = Item.objects.using(alias), covenant.current()
        assert tx
        return [
            lambda: rows.create(id=item),
            lambda: rows.bulk_create([Item(id=item)]),
            lambda: rows.get_or_create(id=item),
            lambda: rows.update_or_create(id=item),
            lambda: connections[alias].cursor().execute(INSERT, [item]),
            lambda: connections[alias].connection.cursor().execute(INSERT, [item]),
            lambda: self._drivers[alias].execute(INSERT, [item]),
            lambda: self._early[alias].executemany(INSERT, [[item]]),
            lambda: tx.connection(connections[alias].settings_dict["COVENANT_NAME"]).execute(INSERT, [item]),
        ]

    def _step(self, depth: int) -> list[Effect]:
        alias, item, tx = self._chance.choice(ALIASES), next(self._numbers), covenant.current()
        kind = self._chance.choices(
            ["row", "signal", "callback", "event", "nested", "read", "thread"], [16, 4, 4, 4, 10, 3, 1]
        )
        assert tx
        if kind == ["signal"]:
            Item.objects.using(alias).create(id=item, n=1)
            return [(one, item) for one in ALIASES]
        if kind == ["callback"]:
            transaction.on_commit(partial(self._called.append, ("callback", item)), using=alias)
            return [("callback", item)]
        if kind == ["nested"] and depth < MAX_DEPTH:
            return self._nested(depth + 1, alias)
        if kind == ["read"]:
            list(Item.objects.using(alias).select_for_update().iterator(chunk_size=2))
            return []
        if kind == ["thread"]:
            thread = threading.Thread(target=copy_context().run, args=(self._write_in_thread, alias, item))
            thread.start()
            thread.join()
            self._is_doomed = True
            return []
        self._chance.choice(self._ways(alias, item))()
        if kind == ["event"]:
            tx.emit("Mixed", item, subject=self._subject)
            return [(alias, item), ("event", item)]
        return [(alias, item)]

    def _write_in_thread(self, alias: str, item: int) -> None:
        with suppress(Error):
            create(item, (alias,))
        connections.close_all()

    def _steps(self, depth: int) -> list[Effect]:
        return [effect for _ in range(self._chance.randint(1, MAX_STEPS)) for effect in self._step(depth)]

    def _nested(self, depth: int, alias: str) -> list[Effect]:
        tx, end = covenant.current(), self._chance.choice(["keep", "keep", "raise", "duplicate", "flag"])
        assert tx
        is_child = end != "flag" and self._chance.random() < 0.3
        block: Any = tx.nested() if is_child else transaction.atomic(using=alias)
        with suppress(Cancelled, IntegrityError), block:
            effects = self._steps(depth)
            if end == "raise":
                raise Cancelled
            if end == "duplicate":
                create(0, (self._chance.choice(ALIASES),) * 2)
            if end == "flag":
                transaction.set_rollback(True, using=alias)
        return effects if end == "keep" else []

    def check(self) -> list[int]:
        """Returns the events that must have been published."""
        blocks: list[Callable[[], Any]] = [transaction.atomic, partial(transaction.atomic, "stock"), covenant.transaction]
        expected: list[Effect] = []
        try:
            with self._chance.choice(blocks)():
                effects = self._steps(0)
                if self._chance.random() < 0.25:
                    raise Cancelled
            assert not self._is_doomed
            expected = effects
        except Cancelled:
            pass
        except (Error, DatabaseError):
            if not self._is_doomed:
                raise
        rows = [sorted(item for where, item in expected if where == alias) for alias in ALIASES]
        assert found() == rows, f"the databases have {found()} instead of {rows}"
        assert self._called == [effect for effect in expected if effect[0] == "callback"]
        return [item for where, item in expected if where == "event"]


def run(seed: int, runs: int, subject: str) -> list[int]:
    """Returns the data of the events that must have been published with this subject."""
    chance, events = random.Random(seed), []
    post_save.connect(copy_to_other_alias)
    try:
        for _ in range(runs):
            events += Run(chance, subject).check()
            for alias in ALIASES:
                Item.objects.using(alias).all().delete()
    finally:
        post_save.disconnect(copy_to_other_alias)
    return events
