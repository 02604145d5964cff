"""Provides an `EventsHarness` whose invariants are checked at the end of each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.events_harness import EventsHarness


@pytest.fixture
def events_harness() -> Iterator[EventsHarness]:
    events_harness = EventsHarness()
    yield events_harness
    events_harness.check_invariants()
    assert events_harness.list_alerts("processing-error") == []
