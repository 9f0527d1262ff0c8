"""Says what a connection asks of the session that has made it."""

from __future__ import annotations

from typing import Protocol, TypeVar

from sqlalchemy.engine import Dialect

from .._core.branch.base import Branch
from .._core.transaction.lifecycle import Core
from ._direct import Direct
from ._lease import Lender

R = TypeVar("R", bound=Lender)


class User(Protocol[R]):
    """The session that has made a connection."""

    direct: Direct[R] | None
    is_explicit: bool

    def direct_for(self, router: R) -> Direct[R] | None:
        """The transaction in which its query runs, if that needs no branch."""

    def grow(self) -> Branch | None:
        """Makes a branch of that transaction."""

    def core_for(self, router: R, statement: object) -> Core | None:
        """The transaction in which its statement runs."""

    def can_wait(self, dialect: Dialect) -> bool:
        """Whether its transaction has a connection of that engine, or will get one by itself."""

    def check_commit(self) -> None:
        """Raises if its connection may not be committed."""

    def ends(self, router: R, core: Core, keep: bool) -> bool:
        """Handles `commit()` or `rollback()` of its connection, or else returns False."""

    def owns(self, core: Core) -> bool:
        """Whether its own commit ends that transaction."""
