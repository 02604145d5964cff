"""Fixtures for the scheduler tests."""

from __future__ import annotations

import pytest


@pytest.fixture
def without_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Requeue lost attempts without a delay, for tests that restart workers many times with a stopped clock."""
    monkeypatch.setattr("warrener_services.scheduler.lifecycle.attempts._MAX_DELAY_S", 0)
