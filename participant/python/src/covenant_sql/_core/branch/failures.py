"""Tells the coordinator of the failures of a database that its agent may not see."""

from __future__ import annotations

import math
import os
import re
import sys
import threading
import time
from contextlib import suppress

from covenant.v1.database_pb2 import ReportFailureRequest, ReportFailureResponse

from covenant_client.link import Link
from covenant_client.waiting import BLOCKING, block

from ..._drivers import Driver, MysqlDriver, PostgresDriver
from ...errors import Error, causes_of
from .recording import ACTIVE

UNREACHABLE = "DATABASE_UNREACHABLE"
REPORT_PAUSE_S = 1.0
"""The least time between two reports about one database."""
REPORT_TIMEOUT_S = 1.0

_CODES = {
    "WRONG_DATABASE": "WRONG_DATABASE",
    **dict.fromkeys(("NOT_ALLOWED", "PREPARE_DISABLED", "TOO_MANY_PREPARED"), "SETUP"),
}
_TROUBLES = re.compile("25006|5[38]...|1021|1026|1030|1114|1290|1792|1836")
"""The errors of a server that is read-only, or lacks a resource."""
_REFUSED_STATES = ("28000", "28P01")
_REFUSED_NUMBERS = (1044, 1045, 1130, 1698, 1820, 1862, 3118, 4151)
_REFUSED_TEXTS = re.compile(
    r"authentication failed|no password supplied|no pg_hba\.conf entry|pg_hba\.conf rejects"
    r'|role ".*" (does not exist|is not permitted to log in)'
)
"""libpq gives no SQLSTATE when it cannot connect, so only a server that speaks English is understood."""


def code_of_connecting(error: BaseException) -> str:
    """What to report about the error of a pool or a driver that gave no connection."""
    for cause in causes_of(error):
        said = cause.args[0] if cause.args else None
        if getattr(cause, "sqlstate", None) in _REFUSED_STATES or said in _REFUSED_NUMBERS:
            return "LOGIN_REFUSED"
        if isinstance(said, str) and _REFUSED_TEXTS.search(said):
            return "LOGIN_REFUSED"
    return UNREACHABLE


def code_of(error: BaseException, driver: Driver, was_cut: bool) -> str:
    """What to report about the error of a statement or a commit. It is empty if the cause is the transaction's own."""
    if not isinstance(driver, PostgresDriver | MysqlDriver):
        return ""
    for cause in causes_of(error):
        if isinstance(cause, Error) and cause.code in _CODES:
            return _CODES[cause.code]
        code = driver.report(cause).state if isinstance(driver, PostgresDriver) else str(driver.number(cause))
        if _TROUBLES.fullmatch(code):
            return code
    return UNREACHABLE if not was_cut and driver.is_closed() else ""


def program_name() -> str:
    """The name of the script, or of what `python -m` runs. Arguments are left out, because they may have a secret."""
    name = os.path.basename(sys.argv[0]) if sys.argv else ""
    # A script has no spec, and that of a directory or an archive has no name of its own.
    module = getattr(getattr(sys.modules.get("__main__"), "__spec__", None), "name", "__main__")
    return re.sub("[^!-~]", "_", name if module == "__main__" else module.removesuffix(".__main__"))


class Failures:
    """Sends failure reports to one coordinator, at most one for each database in `REPORT_PAUSE_S`."""

    def __init__(self, link: Link) -> None:
        self._link, self._lock = link, threading.Lock()
        self._reported: dict[str, float] = {}

    def report(self, database: str, code: str) -> None:
        """Sends a report in the background, unless it is too early for another or test mode is on."""
        with self._lock:
            if ACTIVE or time.monotonic() - self._reported.get(database, -math.inf) < REPORT_PAUSE_S:
                return
            self._reported[database] = time.monotonic()
        request = ReportFailureRequest(database=database, code=code)

        def send() -> None:
            method, program = "FailureService/ReportFailure", program_name()
            metadata = (("covenant-program", program),) if program else ()
            block(self._link.tell(BLOCKING, method, request, ReportFailureResponse, REPORT_TIMEOUT_S, metadata))

        # The interpreter would wait for a worker of `in_thread` when it exits. No thread can start by then.
        with suppress(RuntimeError):
            threading.Thread(target=send, name="covenant-report", daemon=True).start()
