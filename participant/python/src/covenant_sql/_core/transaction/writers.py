"""Takes the steps before a commit that depend on which branches have written."""

from __future__ import annotations

from covenant_client.waiting import Waiter

from ..._drivers import PostgresDriver
from ..branch.base import Branch
from ..branch.notifications import ADVICE
from .opening import Opening


async def check_settings(core: Opening, io: Waiter, branches: list[Branch]) -> None:
    """Refuses a commit that would give deferred triggers the settings of other work."""
    if due := {one: one.lease.seats for one in branches if one.lease and one.lease.seats and one.lease.seats.has_checks()}:
        await core.steps(io, list(due), lambda branch: due[branch].before_commit())


async def only_writer(core: Opening, io: Waiter, branches: list[Branch]) -> Branch | None:
    """The one branch that has changed rows, if all are in PostgreSQL. The others may still have to be prepared."""
    if sum(one.has_written for one in branches) > 1 or not all(isinstance(one.driver, PostgresDriver) for one in branches):
        return None
    answers = await core.steps(io, branches, lambda branch: branch.may_have_written())
    return branches[answers.index(True)] if answers.count(True) == 1 else None


async def refuse_notifications(
    core: Opening, io: Waiter, branches: list[Branch], is_only_sql: bool, is_called: bool
) -> None:
    """Raises in test mode if a branch that has sent NOTIFY would have been prepared, which PostgreSQL refuses."""

    async def is_refused(branch: Branch) -> bool:
        has_notified = branch.notifications and await branch.notifications.are_waiting()
        has_key = core.has_key and branch.name == core.setup.keys_in
        return bool(has_notified and (is_called or has_key or await branch.may_have_written()))

    if any(answers := await core.steps(io, branches, is_refused)):
        if is_only_sql and (len(branches) == 1 or (not core.has_key and await only_writer(core, io, branches))):
            return
        why = f"cannot PREPARE a transaction that has executed NOTIFY, as it would outside test mode; {ADVICE}"
        raise branches[answers.index(True)].database_error(why)
