"""Tells the query caches django-cachalot and django-cacheops which aliases are in a transaction.

For each thread and alias, both keep a stack with a level for each `atomic(using=alias)`. Without a level they take the alias
for one in autocommit mode, so they would share rows that are not committed, and invalidate before the commit.
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import connections

from .._versions import needed
from ..errors import Misuse


class _Cache(ABC):
    """The stacks that one package has for the calling thread."""

    module: str
    """It is loaded once the package is at work."""
    holder: str
    attribute: str
    setting: str
    """It can leave a table out of the cache."""

    def __init__(self) -> None:
        self._module = sys.modules[self.module]
        self._local = needed(self._module, self.holder)
        # cachalot makes its stacks at the first use of this property.
        getattr(self._local, "atomic_caches", None)
        self.stacks = needed(self._local, self.attribute)

    @contextmanager
    def using(self, stacks: Any) -> Iterator[None]:
        """Gives the calling thread these stacks for a block."""
        before = type(self)().stacks
        setattr(self._local, self.attribute, stacks)
        try:
            yield
        finally:
            setattr(self._local, self.attribute, before)

    @abstractmethod
    def begin(self, alias: str) -> None:
        """Adds a level."""

    @abstractmethod
    def end(self, alias: str, keep: bool) -> None:
        """Removes a level. With `keep`, its invalidations take effect."""

    @abstractmethod
    def has_invalidations(self, alias: str) -> bool:
        """Whether the alias has changed a table that is cached."""

    def forget_reads(self, alias: str) -> None:  # noqa: B027
        """Drops what the transaction has read from tables that it has changed."""

    def exit_failed(self, alias: str) -> None:  # noqa: B027
        """The end of an outermost `atomic` block is about to raise something other than a `DatabaseError`."""


class _Cachalot(_Cache):
    module, holder, attribute = "cachalot.monkey_patch", "cachalot_caches", "_atomic_caches"
    setting = "CACHALOT_UNCACHABLE_TABLES"

    def begin(self, alias: str) -> None:
        self._local.enter_atomic(alias)

    def end(self, alias: str, keep: bool) -> None:
        self._local.exit_atomic(alias, keep)

    def _changed(self, alias: str) -> set[str]:
        return {table for level in self.stacks[alias] for cache in level.values() for table in cache.to_be_invalidated}

    def has_invalidations(self, alias: str) -> bool:
        return alias in self._module.cachalot_settings.CACHALOT_DATABASES and bool(self._changed(alias))

    def forget_reads(self, alias: str) -> None:
        if tables := self._changed(alias):
            self._module.invalidate(*tables, db_alias=alias, cache_alias=self._module.cachalot_settings.CACHALOT_CACHE)


class _Cacheops(_Cache):
    module, holder, attribute = "cacheops.transaction", "transaction_states", "_states"
    setting = "CACHEOPS"

    def begin(self, alias: str) -> None:
        self.stacks[alias].begin()

    def end(self, alias: str, keep: bool) -> None:
        self.stacks[alias].commit() if keep else self.stacks[alias].rollback()

    def has_invalidations(self, alias: str) -> bool:
        return any(level["cbs"] for level in self.stacks[alias])

    def exit_failed(self, alias: str) -> None:
        # It would keep the block's level, and so put off every later invalidation of this thread.
        if self.stacks[alias]:
            self.end(alias, keep=True)


def installed() -> list[_Cache]:
    """The caches that the application uses."""
    return [kind() for kind in (_Cachalot, _Cacheops) if kind.module in sys.modules]


@contextmanager
def without_levels() -> Iterator[None]:
    """Surrounds work on other connections than those of the open transaction."""
    with ExitStack() as stack:
        for cache in installed():
            stack.enter_context(cache.using(defaultdict(cache.stacks.default_factory)))
        yield


class Levels:
    """One level for each alias of a transaction, except for the alias whose block the caches have seen themselves."""

    def __init__(self, leader: str | None) -> None:
        self._caches, self._leader = installed(), leader
        self._depths: dict[tuple[_Cache, str], int] = {}
        # A cache acts before the alias's first statement, so its level cannot wait until it joins.
        for wrapper in connections.all() if self._caches else ():
            if hasattr(wrapper, "takes_part"):
                self.add(wrapper.alias)

    def add(self, alias: str) -> None:
        """Gives an alias its level, unless it is known."""
        for cache in self._caches:
            if (cache, alias) not in self._depths:
                self._depths[cache, alias] = len(cache.stacks[alias])
                if alias != self._leader:
                    cache.begin(alias)

    def forget_reads(self) -> None:
        """Follows a rollback to a savepoint."""
        for cache, alias in self._depths:
            cache.forget_reads(alias)

    def check_needs_no_outcome(self) -> None:
        """Raises if a cache must be told of the commit."""
        for cache, alias in self._depths:
            if cache.has_invalidations(alias):
                why = f"a called service has changed a cached table of the alias {alias!r}, and never learns of the commit"
                raise Misuse("NO_OUTCOME", f"{why}; leave that table out of the cache with the setting {cache.setting}")

    def end(self, keep: bool, has_exit_failed: bool = False) -> None:
        """Removes the levels, and those that an exception has left above them. Any thread may call it."""
        depths, self._depths = self._depths, {}
        # A cache that is unreachable must not leave the other levels behind.
        with ExitStack() as stack:
            for (cache, alias), depth in depths.items():
                stack.enter_context(cache.using(cache.stacks))
                if has_exit_failed and alias == self._leader:
                    stack.callback(cache.exit_failed, alias)
                for _ in cache.stacks[alias][depth:]:
                    stack.callback(cache.end, alias, keep)
