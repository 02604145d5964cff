"""Fixtures for the tests of the scheduler."""

from __future__ import annotations

import pytest


@pytest.fixture
def without_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Requeue lost attempts at once, for tests in which workers restart many times while the clock stands still."""
    monkeypatch.setattr("warrener_services.scheduler.lifecycle.requeue._MAX_DELAY_S", 0)
