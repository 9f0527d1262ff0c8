"""Records what a rollback to a savepoint of Django restores, and sends the savepoint's statements to the branches."""

from contextlib import nullcontext
from typing import Any, NamedTuple

from django.db.backends.utils import debug_transaction

from covenant_client.waiting import block

from .._core.branch.base import Branch
from .._drivers import PostgresDriver, Status


class Savepoint(NamedTuple):
    sid: str
    owner: Any
    """The alias that asked for it. Only its log of queries shows it, so a test counts as many as without Covenant."""
    depth: int
    """How many children of `nested()` were open."""
    work: int
    callbacks: int
    open_calls: set[str]
    writes: int
    changes: dict[str, int]
    iterators: int
    time: int


def has_failed_in_postgres(branch: Branch) -> bool:
    return isinstance(branch.driver, PostgresDriver) and branch.driver.status() is Status.FAILED


def send(branches: list[Branch], command: str, savepoint: Savepoint) -> None:
    sql, owner = f"{command} {savepoint.sid}", savepoint.owner
    for branch in branches:
        try:
            with debug_transaction(owner, sql) if owner and branch is owner.branch else nullcontext(), branch.statement(sql):
                block(branch.driver.run(sql))
        except branch.driver.errors as error:
            raise branch.database_error(str(error)) from error
