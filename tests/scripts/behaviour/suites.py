"""Runs a release's suites with each language's own runner, and reads the result of every test."""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

from tree import ROOT, sdk_tests

SUITE_TIMEOUT = "40m"
TARGET = ROOT / os.getenv("CARGO_TARGET_DIR", "target")
WITH_SERVERS = TARGET / "debug/with-todays-servers"
"""A copy, because the build of a release's tests puts its own programs into that directory until our next build."""
STARTED: list[subprocess.Popen[bytes]] = []
_GO_TEST = "go", "test", "-vet=off", "-count=1", "-mod=mod"
"""-mod=mod lets go.mod follow today's library, as `go get` does in an application."""
Results = Iterator[tuple[str, bool]]
"""The name of each test, and whether it has passed."""


class Unfinished(Exception):
    """A suite did not build or did not reach its end, so some of its tests have no result."""


@dataclass(frozen=True)
class Run:
    """One suite of one release."""

    tree: Path
    log: Path
    listed: set[str]

    def command(self, directory: str, *words: object, after_failed_test: int = 0, servers: bool = False) -> str:
        """The output of a command, which may begin with variables. It must exit with 0 or with `after_failed_test`."""
        tolerant = "sh", "-c", f'"$@" || [ $? = {after_failed_test} ]', "sh"
        line = "timeout", SUITE_TIMEOUT, *[WITH_SERVERS] * servers, *tolerant, "env", "-C", self.tree / directory, *words
        with open(self.log, "w") as log:
            STARTED.append(ended := subprocess.Popen(list(map(str, line)), stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        if ended.wait():
            raise Unfinished(f"it ended with exit code {ended.returncode}")
        return self.log.read_text(errors="replace")


def _junit(reports: Iterable[Path], prefix: str = "") -> Results:
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            name = f"{prefix}{case.get('classname')}.{case.get('name')}"
            yield name, not {part.tag for part in case} & {"failure", "error", "skipped"}


def _pytest(directory: str, run: Run) -> Results:
    report = run.log.with_suffix(".xml")
    report.unlink(missing_ok=True)
    # Logs refuse a tmpfs, which /tmp may be.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as scratch:
        pytest = f"PYTHONPATH={Path(__file__).resolve().parent}", ROOT / "target/python/bin/python", "-m", "pytest"
        options = "--tb=short", "-p", "moved_modules", "--rootdir=tests", f"--basetemp={scratch}", f"--junitxml={report}"
        run.command("participant/python", *pytest, *options, directory, after_failed_test=1, servers=directory != "tests")
    if not report.exists():
        raise Unfinished("pytest crashed before its report")
    return _junit([report])


def _go_tests(directory: str, run: Run) -> Results:
    """A test that fails may panic, which ends all the others. So each that is left out runs alone."""
    for name in sorted(run.listed):
        output = run.command(directory, *_GO_TEST, f"-run=^{name}$", ".", after_failed_test=1, servers=True)
        yield name, f"--- FAIL: {name} " not in output
    others = f"-skip=^({'|'.join(run.listed)})$"
    output = run.command(directory, *_GO_TEST, "-json", others, "./...", after_failed_test=1, servers=True)
    events = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    run.log.write_text("".join(event.get("Output", "") for event in events) or output)
    ends = [event for event in events if event["Action"] in ("pass", "fail", "skip")]
    # A package prints this line only when all its tests have ended.
    finished = {event["Package"] for event in events if event.get("Output") in ("PASS\n", "FAIL\n")}
    if any(event["Action"] == "fail" and event["Package"] not in finished for event in ends):
        raise Unfinished("a package did not build, or its tests crashed")
    yield from ((event["Test"], event["Action"] == "pass") for event in ends if "Test" in event)


def _maven(run: Run, *words: str, servers: bool = False) -> None:
    brief = f"MAVEN_OPTS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC {os.getenv('MAVEN_OPTS', '')}"
    run.command("participant/java", brief, "mvn", "--batch-mode", "-ntp", *words, "package", servers=servers)


def _java_tests(run: Run) -> Results:
    # These two modules test no library of ours.
    _maven(run, "--projects=!bench,!acceptance/on-narayana", "-Dmaven.test.failure.ignore", servers=True)
    for reports in run.tree.glob("participant/java/**/target/surefire-reports"):
        yield from _junit(reports.glob("TEST-*.xml"), f"{reports.parents[1].name}:")


def _cargo(run: Run, program: str, *words: str) -> str:
    cargo = "cargo", "test", "--workspace", "--target-dir", TARGET, "--test", program, "--"
    output = run.command(".", *cargo, *words, after_failed_test=101)
    if "\ntest result: " not in output:
        raise Unfinished("its tests did not build, or crashed")
    return output


def _rust_tests(program: str, filters: str, run: Run) -> Results:
    output = _cargo(run, program, *filters.split())
    # A test's line may have the output of other threads in it, so the failures come from the list at the end.
    failed = "".join(re.findall(r"^failures:\n((?:    \S+\n)+)", output, re.M)).split()
    names = re.findall(r"^test (\S+) (?:- should panic )?\.\.\. ", output, re.M)
    if f"; {len(failed)} failed; 0 ignored;" not in output:
        raise Unfinished("a test was ignored, or its result cannot be read")
    if unused := [one for one in filters.split() if not any(one in name for name in names)]:
        raise Unfinished(f"no test's name contains {unused[0]}")
    return ((name, name not in failed) for name in {*names, *failed})


def _with_java_service(suite: Callable[[Run], Results], run: Run) -> Results:
    _maven(run, "--projects=test-service", "--also-make", "-DskipTests")
    return suite(run)


def _scenarios(language: str, run: Run) -> Results:
    output = _cargo(run, "libraries", "--exact", f"scenarios::{language}", "--nocapture")
    played = re.findall(rf"{language.title()} (\S+): (ok|FAILED) in ", output)
    # The test lists its failed scenarios only after it has played them all.
    if "\ntest result: ok" not in output and not re.search(r"^Error: \w+::\w+ failed: ", output, re.M):
        raise Unfinished("it failed outside a scenario")
    return ((name, result == "ok") for name, result in played)


_OF_ALL_LIBRARIES = "recovery:: together:: trees:: unhurried::"
SUITES: dict[str, Callable[[Run], Results]] = {
    "java/library": _java_tests,
    "java/scenarios": partial(_with_java_service, partial(_scenarios, "java")),
    "java/with-others": partial(_with_java_service, partial(_rust_tests, "libraries", _OF_ALL_LIBRARIES)),
    "java/examples": partial(_rust_tests, "libraries", "downloads::"),
    "python/library": partial(_pytest, "tests"),
    "python/databases": partial(_pytest, "tests/databases"),
    "python/scenarios": partial(_scenarios, "python"),
    "python/examples": partial(_rust_tests, "end_to_end", "participants::examples:: the_python_consumer a_table_in_sqlite"),
    "go/library": partial(_go_tests, "participant/go"),
    "go/frameworks": partial(_go_tests, "participant/go/frameworks"),
    "go/scenarios": partial(_scenarios, "go"),
    "rust/library": partial(_rust_tests, "databases", "rust::"),
    "rust/sdk": lambda run: _rust_tests(sdk_tests(run.tree), "", run),
    "rust/services": partial(
        _rust_tests, "end_to_end", "events::inbox:: events::outbox:: sagas::actions:: postgres::contract"
    ),
    "rust/scenarios": partial(_scenarios, "rust"),
    "rust/examples": partial(_rust_tests, "end_to_end", "participants::examples::"),
    "http/typescript": partial(_rust_tests, "http", "typescript::"),
    "http/sagas": partial(_rust_tests, "end_to_end", "sagas::inputs:: sagas::http_orders:: provider"),
}
"""A language's own tests run its example of an order too, except in Java."""
