"""Tests for the limits on how many requests and bytes the gateway handles concurrently."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from warrener.core.errors import OverloadedError
from warrener_services.gateway.middleware.request_limits import ConcurrentRequestLimiter


def test_submission_over_limit_is_rejected_with_limit_and_advice() -> None:
    capacity = ConcurrentRequestLimiter(requests=10, submissions=2)
    with ExitStack() as held:
        for _ in range(2):
            held.enter_context(capacity.admit(submission=True, size_bytes=10))
        with pytest.raises(OverloadedError, match=r"limit: 2 submissions in progress.*not processed\. Retry in 1 s"):
            held.enter_context(capacity.admit(submission=True, size_bytes=10))
        with capacity.admit(submission=False, size_bytes=0):
            pass  # Requests other than submissions are still admitted.


def test_total_size_of_request_bodies_is_limited() -> None:
    capacity = ConcurrentRequestLimiter(size_bytes=1000)
    with capacity.admit(submission=True, size_bytes=700):
        with (
            pytest.raises(OverloadedError, match="1,000 bytes of request bodies"),
            capacity.admit(submission=True, size_bytes=400),
        ):
            pass
        with capacity.admit(submission=True, size_bytes=300):
            pass


def test_capacity_is_released_even_if_request_fails() -> None:
    capacity = ConcurrentRequestLimiter(requests=1)
    for _ in range(3):
        with pytest.raises(RuntimeError, match="broken"), capacity.admit(submission=True, size_bytes=1):
            raise RuntimeError("broken")
    with capacity.admit(submission=True, size_bytes=1):
        pass
