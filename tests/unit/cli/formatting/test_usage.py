"""Tests for formatting an attempt's resource usage and progress."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from warrener.messages.usage_and_progress import ProgressSnapshot, RequestedResources, ResourceUsage
from warrener_services.cli.formatting.runs import format_attempt_progress, format_usage


@pytest.mark.parametrize(
    ("used", "text"),
    [
        (ResourceUsage(), ""),
        (ResourceUsage(memory_bytes=1536 * 1024**2, cpu_s=3.4, read_bytes=0), "1.5 GiB memory, 3.4 s of CPU time"),
        (
            ResourceUsage(memory_bytes=900_000, cpu_s=90, read_bytes=10**9, written_bytes=2 * 10**7)
            .model_copy(update={"requested": RequestedResources(cpus=2, memory_bytes=4 * 1024**3)}),
            "878.9 KiB of 4 GiB memory, 1 min 30 s of CPU time with 2 cores, read 1.0 GB, wrote 20.0 MB",
        ),
    ],
)  # fmt: skip
def test_usage_is_shown_next_to_requested_resources(used: ResourceUsage, text: str) -> None:
    assert format_usage(used) == text


def test_progress_shows_estimated_time_left_for_running_attempt() -> None:
    now = datetime.now(UTC)
    progress = ProgressSnapshot(fraction=0.25, message="epoch 4", at=now, ends_at=now + timedelta(days=2, seconds=30))
    assert format_attempt_progress(progress) == "25 %, epoch 4, about 2 d left"
    assert format_attempt_progress(progress, running=False) == "25 %, epoch 4"
    assert format_attempt_progress(progress.model_copy(update={"ends_at": now - timedelta(days=1)})).endswith(
        "should end now"
    )
