"""The OpenTelemetry IDs of runs and attempts.

They are hashes of Warrener's own IDs, so every scheduler computes the same ones, before and after a restart or a
failover, and none is stored. The formats are those of https://www.w3.org/TR/trace-context/.
"""

from __future__ import annotations

import hashlib

from warrener.model.ids import AttemptRef, RunId

TRACEPARENT_VARIABLE = "TRACEPARENT"
"""The environment variable in which a job receives the context of its attempt's span."""


def compute_trace_id(run: RunId) -> int:
    """Return the 128-bit ID of a run's trace, which is the first half of the SHA-256 hash of the run's ID."""
    return _hash(run, size_bytes=16)


def compute_run_span_id(run: RunId) -> int:
    """Return the 64-bit ID of a run's span."""
    return _hash(f"{run}/", size_bytes=8)


def compute_attempt_span_id(attempt: AttemptRef) -> int:
    """Return the 64-bit ID of an attempt's span."""
    return _hash(f"{attempt.run}/{attempt.n}/{attempt.attempt}", size_bytes=8)


def format_traceparent(attempt: AttemptRef, *, is_sampled: bool) -> str:
    """Return the `traceparent` value that makes other spans the children of an attempt's span."""
    return f"00-{compute_trace_id(attempt.run):032x}-{compute_attempt_span_id(attempt):016x}-{is_sampled:02x}"


def _hash(text: str, *, size_bytes: int) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:size_bytes])
