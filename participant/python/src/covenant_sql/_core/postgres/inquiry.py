"""Asks PostgreSQL what became of a COMMIT whose answer was lost, as docs/reference/sql-branches.md explains."""

from __future__ import annotations

import time

from covenant_client.waiting import ASYNCIO, BLOCKING, Waiter

from ..._drivers import PostgresDriver
from ...errors import Aborted, Error, Unknown, marked
from ..branch.base import GRACE_S, Branch
from ..branch.sources import Source
from ..branch.state import log
from ..branch.steps import run_aside

INQUIRY_S = 5.0
_PAUSE_S = 0.05
"""The pause after a connection that has failed. The pool may have more that are dead."""
TICKET = (
    "concat_ws(',', extract(epoch FROM pg_postmaster_start_time())::numeric, "
    "extract(epoch FROM now()), pg_current_xact_id_if_assigned())"
)
"""An expression for the server's start time, the transaction's start time, and the transaction's id in that server."""
_INQUIRY = """DO $$ DECLARE sent numeric[] := ARRAY[TICKET]; id xid8 := sent[3]::text; BEGIN
IF (extract(epoch FROM pg_postmaster_start_time())::numeric = sent[1] AND id IS NOT NULL
  AND (SELECT stats_reset FROM pg_stat_bgwriter) < to_timestamp(sent[2])) IS NOT TRUE
THEN RAISE 'the server cannot tell'; END IF;
FOR i IN 1..60 LOOP
  EXIT WHEN pg_xact_status(id) <> 'in progress';
  PERFORM pg_sleep(0.05), pg_stat_clear_snapshot();
  PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_xid = id::xid AND state = 'idle in transaction';
END LOOP;
CASE pg_xact_status(id) WHEN 'committed' THEN NULL; WHEN 'aborted' THEN RAISE 'rolled back' USING ERRCODE = 'CV003';
  ELSE RAISE 'the commit has not ended'; END CASE;
IF current_setting('synchronous_standby_names') <> '' THEN
  IF current_setting('synchronous_commit') <> 'remote_apply' THEN SET LOCAL synchronous_commit = on; END IF;
  BEGIN INSERT INTO covenant_agent.proof VALUES (0, id); RAISE SQLSTATE 'CV004'; EXCEPTION WHEN SQLSTATE 'CV004' THEN END;
END IF; END $$"""
_ROLLED_BACK = "CV003"


async def inquire(io: Waiter, branch: Branch, source: Source | None, unknown: Unknown) -> Error | None:
    """Replaces the error of a commit that got no answer by the outcome, if the database can tell it."""
    if not (branch.ticket and source):
        return unknown
    (answer,) = await run_aside(io, [branch], lambda _: _has_committed(branch, source), INQUIRY_S)
    if answer is False:
        why = f"the connection to {branch.name} broke during the commit, which was rolled back"
        return marked(Aborted("CONNECTION_LOST", why), "DATABASE_UNREACHABLE")
    return None if answer is True else unknown


async def _has_committed(branch: Branch, source: Source) -> bool | None:
    io, until = ASYNCIO if branch.is_async else BLOCKING, time.monotonic() + INQUIRY_S
    branch.cut()
    await branch.give_back()
    while time.monotonic() < until:
        try:
            branch.replace_lease(await source.borrow_another(io, GRACE_S))
            return await _ask(branch)
        except Exception as error:
            log.debug("asking %s about a commit: %s", branch.name, error)
            branch.cut()
        finally:
            # The connection may have come after the transaction has cleaned up.
            await branch.give_back()
        await io.sleep(_PAUSE_S)
    return None


async def _ask(branch: Branch) -> bool | None:
    driver, notices = branch.driver, list[str]()
    assert isinstance(driver, PostgresDriver)
    stop_hearing = driver.hear_notices(notices.append)
    try:
        await driver.run_outside(_INQUIRY.replace("TICKET", branch.ticket))
    except driver.errors as error:
        if not driver.is_refusal(error):
            raise
        return False if driver.report(error).state == _ROLLED_BACK else None
    finally:
        stop_hearing()
    # A wait for a standby that was cancelled ends with only a warning, whose text may be in any language.
    return None if notices else True
