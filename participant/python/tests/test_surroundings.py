"""What the package meets on other people's machines: proxy variables, and access files edited by hand."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from test_participant import WAIT_S, Coordinator
from test_sqlite import Tally

from covenant_base.credentials import Snapshot
from covenant_participant import Participant


@pytest.mark.parametrize("variable", ["http_proxy", "https_proxy", "grpc_proxy"])
@pytest.mark.parametrize(
    "form", ["http://127.0.0.1:{0}", "http://localhost:{0}", "http://127.0.0.1:{0},http://localhost:{0}"]
)
def test_a_proxy_is_not_asked_for_loopback(
    coordinator: Coordinator, tally: Tally, monkeypatch: pytest.MonkeyPatch, variable: str, form: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent_proxy:
        for exception in ("no_proxy", "no_grpc_proxy"):
            monkeypatch.delenv(exception, raising=False)
        monkeypatch.setenv(variable, f"http://127.0.0.1:{silent_proxy.getsockname()[1]}")
        with Participant("tally", form.format(coordinator.url.rpartition(":")[2]), tally) as participant:
            coordinator.joined()
            assert participant.wait_joined(WAIT_S) is None


@pytest.mark.parametrize(
    ("line", "revoked", "is_error"),
    [
        ("revoked ab # lost", {0xAB}, False),
        ("# a note revoked ab", {0xAB}, True),
        ("# a note.revoked a:b # lost", {0xAB}, True),
        ("# a note:revoked ab", {0xAB}, True),
        ("revoked 1 # lost revoked ab", {1, 0xAB}, True),
        ("# revoked ab", set(), False),
        ("#revoked ab", set(), False),
        ("revoked 1 # revoked 2030-01-31", {1}, False),
        ("# we revoked a certificate", set(), False),
        ("# unrevoked ab", set(), False),
    ],
)
def test_a_revocation_that_was_appended_to_a_comment_counts(line: str, revoked: set[int], is_error: bool) -> None:
    files, problems = Snapshot({"access_file": Path("access")}).updated({"access_file": f"{line}\n".encode()})
    assert files._revoked == revoked
    assert any("access: line 1" in str(problem) for problem in problems) == is_error
