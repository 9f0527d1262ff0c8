"""The library works in processes as people run them, with no extra line."""

import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import grpc
import httpx
import pytest
from scripted import TIMEOUT_S, Scripted

from .shop import COORDINATOR, items
from .test_django_processes import python

ALL = [list(range(8))] * 2


def live(words: str, **variables: str) -> str:
    return python("-m", "databases.lives", *words.split(), **variables)


@pytest.mark.parametrize("options", ["", "gevent", "gevent-in-child"])
def test_workers_that_are_forked_after_a_read_commit_and_exit(options: str) -> None:
    live(f"forks_after_a_read {options}")
    assert items() == ALL


@pytest.mark.parametrize("addresses", [1, 2])
def test_a_fork_waits_for_the_calls_of_other_threads(addresses: int) -> None:
    live("forks_during_calls", COVENANT_ENDPOINT=",".join([COORDINATOR] * addresses))
    assert items() == ALL


def test_a_fork_directly_after_the_last_connection_has_closed() -> None:
    live("forks_after_closing")
    assert items() == ALL


def test_a_child_is_refused_if_grpcio_was_told_not_to_support_forks() -> None:
    assert "make the first call after the fork" in live("forks_without_support", GRPC_ENABLE_FORK_SUPPORT="0")


def test_other_greenlets_run_during_a_commit(proxy: Scripted) -> None:
    together = threading.Barrier(8)

    def execute(request: bytes, context: grpc.ServicerContext) -> bytes:
        together.wait(TIMEOUT_S)
        return proxy.forward("Execute")(request, context)

    proxy.play("Execute", execute)
    live("commits_in_greenlets gevent", COVENANT_ENDPOINT=proxy.url)
    assert items() == ALL


def test_a_timeout_of_gevent_interrupts_a_call(proxy: Scripted) -> None:
    def never(_: bytes, context: grpc.ServicerContext) -> bytes:
        context.add_callback((ended := threading.Event()).set)
        ended.wait(TIMEOUT_S)
        return b""

    proxy.play("GetTransaction", never)
    live("interrupts_a_call gevent", COVENANT_ENDPOINT=proxy.url)
    assert items() == ALL


@pytest.mark.parametrize("options", ["", "gevent"])
def test_an_application_that_is_dropped_leaves_nothing(options: str) -> None:
    live(f"is_made_many_times {options}")
    assert items() == ALL


@pytest.mark.parametrize("life", ["is_freed_in_a_worker", "is_made_in_a_worker"])
def test_a_dropped_client_is_closed_whatever_a_worker_of_gevent_did_with_it(life: str) -> None:
    live(f"{life} gevent")


def test_a_forgotten_session_that_a_worker_of_gevent_collects_is_rolled_back() -> None:
    live("forgets_a_session gevent")
    assert items() == [[], []]


def test_a_forked_worker_loads_a_renewed_token(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("old")
    program = f"""
import os, pathlib, covenant_client, scripted
credentials = covenant_client.Credentials(token_file={str(tmp_path / "token")!r})
if os.fork():
    assert os.wait()[1] == 0
else:
    pathlib.Path({str(tmp_path / "token")!r}).write_text("new")
    scripted.eventually(lambda: credentials.current.token == "new")
"""
    python("-c", program)


def test_a_subprocess_of_gevent_runs_no_greenlet_of_its_parent(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("old")
    program = f"""
from gevent import monkey; monkey.patch_all()
import gevent, os, subprocess, covenant_client
credentials = covenant_client.Credentials(token_file={str(tmp_path / "token")!r})
job = gevent.spawn(os.write, 1, b"ran")
subprocess.run(["true"], check=True)
job.join()
"""
    assert python("-c", program) == "ran"


def test_a_fork_that_waits_for_a_slow_call_lets_other_calls_pass() -> None:
    program = f"""
import os, threading, covenant_client, scripted
from covenant_base import process
process.FORK_WAIT_S, slow = 3600, process.Call()
def ask():
    scripted.eventually(lambda: process._forking)
    print(type(covenant_client.Client({COORDINATOR!r}).get("absent")).__name__, flush=True)
    slow.close()
threading.Thread(target=ask).start()
os.fork() or os._exit(0)
print("forked")
"""
    assert python("-c", program).split() == ["NotFound", "forked"]


def test_the_workers_of_uwsgi_commit_and_exit() -> None:
    program = """
import sys, threading
from covenant_client.waiting import in_thread
from databases.lives import order
def use_three_threads():
    together = threading.Barrier(3)
    for job in [in_thread(together.wait) for _ in range(3)]:
        job.result()
use_three_threads()
order(0)
assert "wait" not in [frame.f_code.co_name for frame in sys._current_frames().values()]
def application(request, respond):
    order(int(request["PATH_INFO"][1:]))
    use_three_threads()
    # Python has one table of waiting threads. These waits reach all of it, and so any entry left by a thread of the parent.
    for lock in [threading.Lock() for _ in range(2000)]:
        with lock:
            lock.acquire(timeout=1e-5)
    respond("204 No Content", [])
    return []
"""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [str(Path(sys.executable).with_name("pyuwsgi")), "--master", "--die-on-term", "--eval", program]
        command += ["--pythonpath", str(Path(__file__).parents[1]), "--http-socket", f"fd://{listener.fileno()}"]
        with subprocess.Popen(command, pass_fds=[listener.fileno()], start_new_session=True) as server:
            try:
                for item in range(1, 8):
                    httpx.post(f"http://127.0.0.1:{listener.getsockname()[1]}/{item}", timeout=TIMEOUT_S, trust_env=False)
                server.terminate()
                assert (server.wait(TIMEOUT_S), items()) == (0, ALL)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(server.pid, signal.SIGKILL)


def test_the_exit_waits_for_work_in_the_background() -> None:
    program = """
import atexit, threading
from covenant_client.waiting import in_thread
atexit.register((exits := threading.Event()).set)
in_thread(lambda: exits.wait() and print("done"))
"""
    assert python("-c", program) == "done\n"
