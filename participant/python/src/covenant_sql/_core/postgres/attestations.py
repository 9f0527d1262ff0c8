"""Reads what the agent would query before its vote, in the round trip that prepares a branch, to spare it that query.

docs/reference/sql-branches.md explains the statements.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from ..._drivers import PostgresDriver, Status, filled
from ..branch.state import log
from ..protocol.directory import Directory
from ..protocol.formats import tag_of, write_attestation

REFUSAL_PAUSE_S = 60.0
"""How long a database is not asked again after it has refused to show the agent's low-water marks."""
_SERVER = (
    "SELECT CASE WHEN pg_has_role(%s::oid, current_user, "
    "CASE WHEN current_setting('server_version_num')::int4 < 160000 THEN 'MEMBER' ELSE 'SET' END) "
    "AND current_setting('client_min_messages') <> 'error' "
    "THEN concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), current_database()) END"
)
"""Returns the server's start time and the database, or NULL unless the agent may finish the branch and warnings arrive."""
_MARKS = (
    "SELECT concat_ws(' ', incarnation, bits, log_position, low_counter, low_seq) "
    "FROM covenant_agent.mark WHERE tag = %s AND log = %s"
)
"""Reads the agent's low-water marks. It runs after the prepare, so that a missing right does not fail the branch."""


class Attestations:
    """Makes attestations: hashes of the server's identity and the agent's marks, read on the branch's own connection."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._ask_again_at: dict[str, float] = {}

    async def prepare(self, driver: PostgresDriver, database: str, statements: Sequence[str]) -> bytes:
        """Runs statements that end with PREPARE TRANSACTION. Returns the branch's attestation, which may be empty."""
        entry = self._directory.cached(database)
        if not (entry and entry.role and driver.gives_all_rows) or time.monotonic() < self._ask_again_at.get(database, 0):
            await driver.end("; ".join(statements))
            return b""
        *first, prepare = statements
        text = "; ".join([*first, filled(_SERVER, [entry.role]), prepare, filled(_MARKS, [tag_of(database), entry.log])])
        notices: list[str] = []
        asked_ms, stop_hearing = entry.now_ms(), driver.hear_notices(notices.append)
        try:
            rows = (await driver.run(text)).rows[len(first) :]
        except driver.errors as error:
            said = driver.report(error)
            # A deferred trigger fails in the prepare, and its errors have a context.
            if said.state != "42501" or said.context or driver.status() is not Status.IDLE:
                raise
            self._pause(database)
            return b""
        finally:
            stop_hearing()
        texts = [value if isinstance(value, bytes) else str(value).encode() for (value,) in rows if value is not None]
        # A cancelled wait for a standby gives only a warning.
        return write_attestation(asked_ms, entry.role, b" ".join(texts[::-1])) if len(texts) == 2 and not notices else b""

    def _pause(self, database: str) -> None:
        if database not in self._ask_again_at:
            advice = "GRANT SELECT ON covenant_agent.mark to the application"
            log.warning("each commit in %s takes a round trip more; %s", database, advice)
        self._ask_again_at[database] = time.monotonic() + REFUSAL_PAUSE_S
