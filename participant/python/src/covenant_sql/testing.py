"""Lets the tests of an application run without a coordinator.

In test mode each database has an ordinary transaction, and they commit one after the other. So an exception still undoes
everything, but a crash does not. The mode holds for every `Covenant` of the process, whenever that was made.
"""

from __future__ import annotations

import sys
import traceback
import unittest
from collections.abc import Iterator
from contextlib import contextmanager

from ._core.branch.recording import ACTIVE, Recorded
from .errors import Misuse

__all__ = ["Recorded", "TestMode", "test_mode"]

_RUNNERS = ("_pytest.", "unittest.case", "unittest.suite", "unittest.async_case", "django.test.")


@contextmanager
def test_mode() -> Iterator[Recorded]:
    """Turns test mode on for a block, and gives what is committed in it. It raises `Misuse` outside a run of tests."""
    callers = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_stack(sys._getframe()))
    if not ACTIVE and not any(name.startswith(_RUNNERS) for name in callers):
        why = "test mode is not safe in a crash, so only pytest, unittest or Django's test runner can turn it on"
        raise Misuse("NOT_IN_TEST", f"{why}; do it in a test, a fixture or setUp")
    ACTIVE.append(recorded := Recorded())
    try:
        yield recorded
    finally:
        ACTIVE.remove(recorded)


# pytest would collect it from every module that imports it.
vars(test_mode)["__test__"] = False


class TestMode(unittest.TestCase):
    """A base of test cases that run in test mode, also in `setUpClass`. Each test has its own `recorded`."""

    recorded: Recorded

    @classmethod
    def setUpClass(cls) -> None:
        """Turns the mode on for the class."""
        mode = test_mode()
        mode.__enter__()
        cls.addClassCleanup(mode.__exit__, None, None, None)
        super().setUpClass()

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult | None:
        """Runs one test. This needs no call from a subclass's `setUp`."""
        with test_mode() as self.recorded:
            return super().run(result)
