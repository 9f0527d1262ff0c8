"""Runs the chosen suites of the chosen releases, and compares their failures with left-out.txt."""

import argparse
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import groupby
from pathlib import Path

from suites import STARTED, SUITES, WITH_SERVERS, Run, Unfinished
from tree import RELEASES, ROOT, lay_out, remove_java_body

LIST = Path(__file__).with_name("left-out.txt")
REASONS = ("Private:", "Wrong result:", "Known break:")
UNCOMPILED, RACY = " (does not compile)", " (may pass)"
LANGUAGES_AT_ONCE = 2
LeftOut = dict[tuple[str, str], set[str]]
"""The names of tests, by release and suite."""


def read_list() -> LeftOut:
    """Reads the paragraphs of the list. Each has a reason, and then its tests."""
    left_out: LeftOut = {(release, suite): set() for release in RELEASES for suite in SUITES}
    for paragraph in LIST.read_text().split("\n\n"):
        for line in (line for line in paragraph.splitlines() if not line.startswith("#")):
            words = line.split(" ", 2)
            if len(words) < 3 or (words[0], words[1]) not in left_out:
                sys.exit(f"{LIST}: write RELEASE SUITE TEST, and not: {line}")
            if not paragraph.removeprefix("# ").startswith(REASONS):
                sys.exit(f"{LIST}: begin the paragraph with one of {' '.join(REASONS)} for: {line}")
            left_out[words[0], words[1]].add(words[2])
    return left_out


def say(text: str) -> None:
    """One write, so that the lines of two threads do not mix."""
    print(f"{text}\n", end="", flush=True)


def check(tree: Path, suite: str, listed: set[str]) -> list[str]:
    """Runs a suite, and returns what is wrong."""
    must_fail = {test.removesuffix(UNCOMPILED) for test in listed if not test.endswith(RACY)}
    listed = {test.removesuffix(UNCOMPILED).removesuffix(RACY) for test in listed}
    title, began = f"{tree.name} {suite}", time.monotonic()
    log = tree.with_name(f"{tree.name}-{suite.replace('/', '-')}.log")
    say(f"{title}: running, with its output in {log.relative_to(ROOT)}")
    try:
        if not (results := list(SUITES[suite](Run(tree, log, listed)))):
            raise Unfinished("no test ran")
    except Unfinished as error:
        say("\n    ".join([f"{title}: {error}", *log.read_text(errors="replace").splitlines()[-60:]]))
        return [f"UNFINISHED: {title}: {error}"]
    failed = {name for name, has_passed in results if not has_passed}
    counts = f"{sum(passed for _, passed in results)} passed, {len(failed & listed)} left out, {len(failed - listed)} failed"
    say(f"{title}: {counts} in {time.monotonic() - began:.0f} s")
    breaks = [f"BREAKS: {title} {name}" for name in sorted(failed - listed)]
    return breaks + [f"listed, but did not fail: {title} {name}" for name in sorted(must_fail - failed)]


def check_in_turn(tree: Path, left_out: LeftOut, suites: list[str]) -> list[str]:
    """The suites of one language build in one directory."""
    return [problem for suite in suites for problem in check(tree, suite, left_out[tree.name, suite])]


def language_of(suite: str) -> str:
    return suite.partition("/")[0]


def stop(number: int, _: object) -> None:
    """Each suite has a process group of its own, which a signal from the terminal does not reach."""
    for process in STARTED:
        process.terminate()
    os._exit(128 + number)


def prepare(suites: list[str]) -> None:
    """Builds what the trees share. Today's Rust is built in the checkout, so that it remembers no path in a tree."""
    try:
        fcntl.flock(os.open(LIST.parent, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit("Another tests/scripts/check-behaviour is using the trees. Wait for it, or stop it.")
    # These could leave tests out unnoticed.
    for name in ("SCENARIO", "PYTEST_ADDOPTS", "GOFLAGS"):
        os.environ.pop(name, None)
    steps = [
        "tests/install-packages",
        "cargo build --workspace --bin with-servers --bin covenant --test house",
        "python3 participant/python/environment.py target/python",
        *["go -C participant/go mod download"] * ("go/library" in suites),
    ]
    for step in steps:
        if subprocess.run(step.split(), cwd=ROOT, stdout=subprocess.DEVNULL, check=False).returncode:
            sys.exit(f"This step failed: {step}")
    shutil.copy(WITH_SERVERS.with_name("with-servers"), WITH_SERVERS)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)


def main() -> None:
    known = [*RELEASES, *dict.fromkeys(map(language_of, SUITES)), *SUITES]
    parser = argparse.ArgumentParser("tests/scripts/check-behaviour", description=__doc__)
    parser.add_argument("chosen", nargs="*", metavar="WHAT", help=f"by default all of: {', '.join(known)}")
    chosen = set(parser.parse_args().chosen)
    if unknown := chosen.difference(known):
        parser.error(f"there is no {min(unknown)}; give some of {', '.join(known)}")
    suites = [suite for suite in SUITES if {suite, language_of(suite)} & chosen] or list(SUITES)
    languages = [list(group) for _, group in groupby(suites, language_of)]
    left_out, problems = read_list(), list[str]()
    prepare(suites)
    for release in [release for release in RELEASES if release in chosen] or RELEASES:
        tree = lay_out(release)
        for test in left_out[release, "java/library"]:
            if test.endswith(UNCOMPILED):
                remove_java_body(tree, test.removesuffix(UNCOMPILED))
        with ThreadPoolExecutor(LANGUAGES_AT_ONCE) as threads:
            for found in threads.map(partial(check_in_turn, tree, left_out), languages):
                problems += found
    if problems:
        sys.exit("\n".join([*problems, f"The results differ from {LIST}, which explains what to do."]))
    print("Every test has passed, except those that are left out.")


if __name__ == "__main__":
    main()
