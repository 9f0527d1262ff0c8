"""Says which nested transaction the application works in, and records the tree of those that were kept."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from itertools import count, pairwise

from covenant.v1.database_pb2 import Tree, TreeNode

from ...errors import Error

MAX_NAME_BYTES = 64
MAX_TREE_BYTES = 1024
MAX_NODES = MAX_TREE_BYTES // 4
"""No node below the root is shorter than 4 bytes, so further ones are only counted."""
MAX_OMITTED = 2**32 - 1

ENTERED: ContextVar[tuple[Scope, ...]] = ContextVar("covenant_children", default=())
"""The children whose blocks enclose this thread or task, outermost first. They may be of several transactions."""

tick = count(1).__next__
"""Gives a number that is greater than all earlier ones."""


class Scope:
    """The root of a service's part of a transaction, or one of its local children."""

    def __init__(self, parent: Scope | None = None, name: str = "") -> None:
        self.parent, self.name = parent, _cut(name)
        self.depth: int = parent.depth + 1 if parent else 0
        self.began_at = tick()
        self.is_committed = self.is_aborted = False
        self.failure: Error | None = None
        """Why this child cannot commit. The failure ends with the child's abort, and does not reach its parent."""
        self.participants: set[str] = set()
        self.events = 0
        self._below: list[TreeNode] = []
        self._omitted = 0

    def path(self) -> list[Scope]:
        """The root, and all children down to this one."""
        return [*self.parent.path(), self] if self.parent else [self]

    def is_dropped(self) -> bool:
        """Whether this scope or one of its ancestors was aborted."""
        return self.is_aborted or bool(self.parent and self.parent.is_dropped())

    def here(self) -> Scope:
        """The owner of what this thread or task does with a handle of this scope.

        It is never simply the innermost open child, because the parent may go on in another thread or task.
        """
        own = self._heir()
        if not ENTERED.get():
            return own
        return next((entered._heir() for entered in reversed(ENTERED.get()) if own in entered.path()), own)

    def _heir(self) -> Scope:
        # A committed child shares its parent's fate.
        return self.parent._heir() if self.parent and self.is_committed else self

    def add_child(self, child: Scope) -> None:
        """Records a local child that has committed."""
        self._add(child._nodes(), child._omitted)

    def add_call(self, target: str, tree: Tree) -> None:
        nodes: Sequence[TreeNode] = tree.nodes
        if not nodes or nodes[0].depth or not all(0 < after.depth <= before.depth + 1 for before, after in pairwise(nodes)):
            nodes = [TreeNode()]
        nodes[0].name, nodes[0].call = _cut(target), True
        for node in nodes:
            node.depth, node.name = node.depth + self.depth + 1, _cut(node.name)
        self._add(nodes, tree.omitted)

    def _add(self, nodes: Sequence[TreeNode], omitted: int) -> None:
        room = MAX_NODES - len(self._below)
        self._below += nodes[:room]
        self._omitted += omitted + len(nodes[room:])

    def _nodes(self) -> list[TreeNode]:
        own = TreeNode(depth=self.depth, name=self.name, participants=sorted(self.participants), events=self.events)
        return [own, *self._below]

    def tree(self) -> Tree | None:
        """The root's tree within its bound, or None if it says nothing."""
        tree = Tree(nodes=self._nodes(), omitted=min(self._omitted, MAX_OMITTED))
        while tree.ByteSize() > MAX_TREE_BYTES:
            del tree.nodes[-1]
            tree.omitted = min(tree.omitted + 1, MAX_OMITTED)
        return tree if tree.nodes and tree != Tree(nodes=[TreeNode()]) else None


def _cut(name: str) -> str:
    return name.encode(errors="replace")[:MAX_NAME_BYTES].decode(errors="ignore")
