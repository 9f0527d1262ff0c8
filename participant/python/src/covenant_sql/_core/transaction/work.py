"""Gathers what a commit or a receipt names: the prepared branches, the other operations and the events."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from covenant.v1.database_pb2 import Receipt, Tree
from covenant.v1.transaction_pb2 import Branch
from covenant.v1.types_pb2 import Event

from covenant_base import events as event_bounds
from covenant_client.values import MAX_BRANCHES, check_id, check_operation

from ..branch.scope import Scope
from ..protocol.formats import LIST_PREFIX, MAX_LISTED_BRANCHES, MAX_LISTS_BYTES, Global, with_key, write_tree


class Work:
    """The content of one transaction. Whatever cannot be added raises `ValueError`."""

    def __init__(self) -> None:
        self.numbers: dict[str, list[str]] = {}
        self.operations: dict[str, bytes] = {}
        self.events: list[Event] = []
        self.additions: list[tuple[Scope, Callable[[Work], None]]] = []

    def add_for(self, scope: Scope, add: Callable[[Work], None]) -> None:
        """Makes an addition, and remembers its scope so that `split` can drop it."""
        self.additions.append((scope, add))
        add(self)

    def split(self, since: int) -> tuple[Work, Work]:
        """What is kept, and what belongs to aborted children or comes after the first `since` additions."""
        kept, dropped = Work(), Work()
        for at, (scope, add) in enumerate(self.additions):
            # An addition that was refused has failed the transaction, and its branches must still be released.
            with suppress(ValueError):
                (dropped if at >= since or scope.is_dropped() else kept).add_for(scope, add)
        return kept, dropped

    def add_branches(self, database: str, numbers: Sequence[str]) -> None:
        self.numbers[database] = list(dict.fromkeys([*self.numbers.get(database, ()), *numbers]))

    def add_operation(self, participant: str, operation: bytes) -> None:
        """Adds the operation for a participant that is not a database."""
        check_operation(participant, operation)
        if operation.startswith(LIST_PREFIX):
            raise ValueError(f"the operation for {participant} is a list of branches, and not one of this transaction")
        if participant in self.operations:
            raise ValueError(f"the transaction already has an operation for {participant}; combine the two into one")
        if len(self.operations) >= MAX_BRANCHES:
            raise ValueError(f"the transaction already has {MAX_BRANCHES} operations, which is the maximum")
        self.operations[participant] = operation

    def add_events(self, events: Sequence[Event]) -> None:
        event_bounds.check([*self.events, *events])
        self.events += events

    def add_lists_of(self, receipt: Receipt, whole: Global) -> list[Branch]:
        """Adds only a receipt's branches in databases, and returns its other operations."""
        others = []
        for branch in receipt.branches:
            if numbers := whole.read_list(branch.operation):
                check_id("a database's name", branch.participant)
                self.add_branches(branch.participant, numbers)
            else:
                others.append(branch)
        return others

    def add_receipt(self, receipt: Receipt, whole: Global) -> None:
        """Adds a called service's work. Its branches come first, so that they are released if the rest is refused."""
        for branch in self.add_lists_of(receipt, whole):
            self.add_operation(branch.participant, branch.operation)
        self.add_events(receipt.events)

    def branches(self, whole: Global, tree: Tree | None = None, keys: Mapping[str, str] | None = None) -> dict[str, bytes]:
        """The operation for each participant, as Execute and a receipt carry them.

        `keys` has the key under its database's name. The tree is added if it fits.
        """
        for database, numbers in self.numbers.items():
            if database in self.operations:
                raise ValueError(f"{database} has both branches and an operation; a database takes no operation")
            if len(numbers) > MAX_LISTED_BRANCHES:
                bound = f"at most {MAX_LISTED_BRANCHES} are possible, so make fewer calls to services that use it"
                raise ValueError(f"the transaction has {len(numbers)} branches in {database}; {bound}")
        lists = {database: whole.write_list(numbers) for database, numbers in self.numbers.items()}
        keys = keys or {}
        size = sum(map(len, lists.values())) + sum(len(with_key(b"", key)) for key in keys.values())
        if size > MAX_LISTS_BYTES:
            raise ValueError(f"the lists of branches have {size} bytes; use fewer databases, for at most {MAX_LISTS_BYTES}")
        if lists and tree and (len(tree.nodes) > 1 or tree.omitted) and size + len(write_tree(tree)) <= MAX_LISTS_BYTES:
            lists[min(lists)] += write_tree(tree)
        return lists | {name: with_key(lists[name], key) for name, key in keys.items()} | self.operations

    def lists_to_release(self, whole: Global) -> list[list[Branch]]:
        """The branches, divided into requests that have each database once and no list that is too long."""
        longest = max(map(len, self.numbers.values()), default=0)
        return [
            [
                Branch(participant=database, operation=whole.write_list(part))
                for database, numbers in self.numbers.items()
                if (part := numbers[start : start + MAX_LISTED_BRANCHES])
            ]
            for start in range(0, longest, MAX_LISTED_BRANCHES)
        ]
