"""Tests for database diagnostics."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from warrener_services.control_plane.db import inspection

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
SECOND = timedelta(seconds=1)


@pytest.mark.parametrize("ahead_s", [0, 5, -5])
def test_query_latency_does_not_affect_measured_clock_skew(monkeypatch: pytest.MonkeyPatch, ahead_s: int) -> None:
    ours = iter([NOW, NOW + 4 * SECOND])
    monkeypatch.setattr(inspection, "datetime", SimpleNamespace(now=lambda _: next(ours)))
    answer = SimpleNamespace(scalar_one=lambda: NOW + (2 + ahead_s) * SECOND)
    connection: Any = SimpleNamespace(execute=lambda _: answer)
    assert inspection._measure_clock_skew_s(connection) == ahead_s
