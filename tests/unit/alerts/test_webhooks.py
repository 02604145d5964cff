"""Tests for classifying the HTTP status that a webhook returns."""

from __future__ import annotations

import pytest

from warrener_services.alerts.channels import classify_http_status


@pytest.mark.parametrize(
    ("status", "verdict"),
    [
        (200, "sent"), (204, "sent"), (301, "rejected"), (308, "rejected"), (400, "rejected"), (404, "rejected"),
        (408, "retry"), (425, "retry"), (429, "retry"), (500, "retry"), (503, "retry"),
    ],
)  # fmt: skip
def test_status_is_classified_as_sent_permanent_or_temporary_failure(status: int, verdict: str) -> None:
    assert classify_http_status(status) == verdict
