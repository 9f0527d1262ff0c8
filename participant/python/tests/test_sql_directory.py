"""When the cached answer of GetDatabase is renewed, and who waits for that."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from collections.abc import Iterator
from types import SimpleNamespace

import grpc
import pytest
from covenant.v1.database_pb2 import GetDatabaseResponse
from covenant.v1.types_pb2 import Lineage
from scripted import TIMEOUT_S, Reply, Scripted, answer, eventually, fail

from covenant_client.link import Link
from covenant_client.waiting import ASYNCIO, BLOCKING, block
from covenant_sql._core.protocol import directory as _directory


def described(log: int) -> Reply:
    return answer(GetDatabaseResponse(log=Lineage(low=log)))


def held(release: threading.Event, reply: Reply) -> Reply:
    def late(request: bytes, context: grpc.ServicerContext) -> bytes:
        release.wait(TIMEOUT_S)
        return reply(request, context)

    return late


class Application:
    """A directory with a clock that the test sets."""

    def __init__(self, server: Scripted, is_async: bool) -> None:
        self.link, self._is_async, self._now = Link(server.url, None), is_async, 0.0
        self.directory = _directory.Directory(self.link)
        self.clock = SimpleNamespace(monotonic=lambda: self._now)

    def log_at(self, now: float) -> int:
        """Under asyncio, each call has an event loop of its own, which is closed afterwards."""
        self._now = now
        work = self.directory.look_up(ASYNCIO if self._is_async else BLOCKING, "orders", TIMEOUT_S)
        return int((asyncio.run(work) if self._is_async else block(work)).log, 16)


@pytest.fixture
def server() -> Iterator[Scripted]:
    server = Scripted()
    yield server
    server.stop()


@pytest.fixture(params=[False, True], ids=["blocking", "asyncio"])
def application(server: Scripted, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Application]:
    application = Application(server, request.param)
    monkeypatch.setattr(_directory, "time", application.clock)
    monkeypatch.setattr(_directory, "RENEWAL_TIMEOUT_S", TIMEOUT_S)
    yield application
    application.link.close()


def test_an_answer_of_three_seconds_is_renewed_once_and_nobody_waits(server: Scripted, application: Application) -> None:
    release = threading.Event()
    server.play("GetDatabase", described(1), held(release, described(2)))
    assert [application.log_at(now) for now in (0, 2.9, 3, 3.1)] == [1] * 4
    eventually(lambda: len(server.requests["GetDatabase"]) == 2)
    release.set()
    eventually(lambda: application.log_at(3.1) == 2)
    assert len(server.requests["GetDatabase"]) == 2


def test_an_answer_of_five_seconds_is_renewed_before_its_use(server: Scripted, application: Application) -> None:
    server.play("GetDatabase", described(1), described(2))
    assert [application.log_at(now) for now in (0, 2.9, 5)] == [1, 1, 2]


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_renewal_that_fails_in_the_background_keeps_the_answer(server: Scripted, application: Application) -> None:
    server.play("GetDatabase", described(1), fail(grpc.StatusCode.UNIMPLEMENTED), described(2))
    assert [application.log_at(now) for now in (0, 3)] == [1, 1]
    eventually(lambda: all(thread.name != "covenant-renewal" for thread in threading.enumerate()))
    assert [application.log_at(now) for now in (5, 8)] == [1, 2]


@pytest.mark.parametrize("first", ["", "from gevent import monkey; monkey.patch_all()"], ids=["threads", "gevent"])
def test_a_program_exits_quietly_during_a_renewal(server: Scripted, first: str) -> None:
    if first:
        pytest.importorskip("gevent")
    release = threading.Event()
    server.play("GetDatabase", described(1), held(release, described(2)))
    program = f"""{first}
import select, sys
from covenant_client.link import Link
from covenant_client.waiting import BLOCKING, block
from covenant_sql._core.protocol import directory
directory.RENEWAL_PAUSE_S = directory.RENEWAL_AHEAD_S = directory.RENEWAL_TIMEOUT_S = 600
answers = directory.Directory(Link({server.url!r}, None))
for _ in range(2):
    block(answers.look_up(BLOCKING, "orders", {TIMEOUT_S}))
select.select([sys.stdin], [], [])
"""
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            eventually(lambda: len(server.requests["GetDatabase"]) == 2)
            assert (process.communicate(timeout=TIMEOUT_S / 2)[1], process.returncode) == (b"", 0)
        finally:
            release.set()
            process.kill()
