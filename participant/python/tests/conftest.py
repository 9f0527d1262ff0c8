"""The fixtures that several test files use."""

import gc
from collections.abc import Iterator
from pathlib import Path

import pytest
from test_participant import Coordinator
from test_sqlite import Tally


def pytest_collection_finish() -> None:
    """The imported frameworks stay until the end, and each full collection would search all their objects."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def coordinator() -> Iterator[Coordinator]:
    coordinator = Coordinator()
    yield coordinator
    coordinator.server.stop(0).wait()


@pytest.fixture
def tally(tmp_path: Path) -> Tally:
    return Tally(tmp_path / "tally.db")
