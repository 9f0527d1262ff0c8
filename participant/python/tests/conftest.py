"""The fixtures that several test files use."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from test_participant import Coordinator
from test_sqlite import Tally


@pytest.fixture
def coordinator() -> Iterator[Coordinator]:
    coordinator = Coordinator()
    yield coordinator
    coordinator.server.stop(0).wait()


@pytest.fixture
def tally(tmp_path: Path) -> Tally:
    return Tally(tmp_path / "tally.db")
