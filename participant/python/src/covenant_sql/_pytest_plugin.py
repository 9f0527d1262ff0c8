"""Gives pytest the option --covenant-test-mode and the fixture covenant_test_mode."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from .testing import Recorded, test_mode


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--covenant-test-mode", action="store_true", help="run all Covenant transactions without a coordinator")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Turns the mode on before a conftest.py imports the application."""
    if early_config.known_args_namespace.covenant_test_mode:
        stack = ExitStack()
        stack.enter_context(test_mode())
        early_config.add_cleanup(stack.close)


@pytest.fixture(autouse=True)
def _covenant_keys_of_each_test(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("covenant_test_mode"):
        request.getfixturevalue("covenant_test_mode")


@pytest.fixture
def covenant_test_mode() -> Iterator[Recorded]:
    """Runs the test without a coordinator, and gives the events and operations that it commits."""
    with test_mode() as recorded:
        yield recorded
