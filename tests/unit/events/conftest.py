"""A mill that is checked at the end of each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.events_harness import Mill


@pytest.fixture
def mill() -> Iterator[Mill]:
    mill = Mill()
    yield mill
    mill.check()
    assert mill.alerted("row-aside") == []
