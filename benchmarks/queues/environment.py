"""The settings for the compared systems' processes: the server URLs, the counter directory and the message size."""

from __future__ import annotations

import os
from pathlib import Path

BROKER_URL = os.environ["BENCH_BROKER"]
RESULTS_URL = os.environ.get("BENCH_RESULTS", "")
"""The SQLAlchemy URL of Celery's result backend, or an empty string to store no results."""

THREADS = int(os.environ.get("BENCH_THREADS", "1"))
COUNTER_DIR = Path(os.environ["BENCH_COUNTER_DIR"])
BODY_BYTES = 360


def make_padding(envelope_bytes: int) -> str:
    """Return a task argument that pads a message to `BODY_BYTES`, given the size of the library's envelope."""
    return "x" * (BODY_BYTES - envelope_bytes)
