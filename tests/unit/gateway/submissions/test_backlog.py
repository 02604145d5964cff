"""Tests for the limit on runs that were accepted but not yet picked up by a scheduler."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from warrener.core.errors import OverloadedError
from warrener_services.gateway.submissions.writer import RunBacklogLimiter

START = datetime(2026, 11, 21, 12, tzinfo=UTC)


class CountingStore:
    """A fake store that records how often its runs are counted."""

    def __init__(self) -> None:
        self.runs = 0
        self.counted = 0

    async def count(self, maximum: int) -> int:
        self.counted += 1
        return min(self.runs, maximum)


async def test_runs_are_rejected_at_limit_until_backlog_shrinks() -> None:
    backlog, waiting = RunBacklogLimiter(lambda: 100), CountingStore()
    for second in range(10):
        await backlog.add(10, START, waiting.count)
        waiting.runs = 10 * (second + 1)
    with pytest.raises(
        OverloadedError, match=r"100 accepted runs are waiting.*WARRENER_BACKLOG.*retry in 5 s.*a scheduler"
    ):
        await backlog.add(1, START, waiting.count)
    waiting.runs = 50
    await backlog.add(1, START + timedelta(seconds=1), waiting.count)


async def test_backlog_count_is_cached_between_submissions() -> None:
    backlog, waiting = RunBacklogLimiter(lambda: 1000), CountingStore()
    for number in range(500):
        await backlog.add(1, START + timedelta(milliseconds=number), waiting.count)
    assert waiting.counted == 1


async def test_full_backlog_rejects_without_querying_store_each_time() -> None:
    backlog, waiting = RunBacklogLimiter(lambda: 5), CountingStore()
    waiting.runs = 9
    for _ in range(100):
        with pytest.raises(OverloadedError):
            await backlog.add(1, START, waiting.count)
    assert waiting.counted == 1


async def test_backlog_includes_runs_accepted_by_other_gateways() -> None:
    backlog, waiting = RunBacklogLimiter(lambda: 100), CountingStore()
    await backlog.add(1, START, waiting.count)
    waiting.runs = 100
    with pytest.raises(OverloadedError):
        await backlog.add(1, START + timedelta(seconds=6), waiting.count)
