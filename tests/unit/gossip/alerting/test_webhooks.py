"""Tests for classifying the HTTP status that a webhook returns."""

from __future__ import annotations

import pytest

from warrener_services.gossip.alerting.channels import classify_http_status


@pytest.mark.parametrize(
    ("status", "verdict"),
    [
        (200, "sent"), (204, "sent"), (301, "refused"), (308, "refused"), (400, "refused"), (404, "refused"),
        (408, "again"), (425, "again"), (429, "again"), (500, "again"), (503, "again"),
    ],
)  # fmt: skip
def test_status_is_classified_as_sent_permanent_or_temporary_failure(status: int, verdict: str) -> None:
    assert classify_http_status(status) == verdict
