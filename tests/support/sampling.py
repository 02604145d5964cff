"""The seed of the test suite, and samples of parameter lists that would take too long in full.

The seed is fixed unless `TEST_SEED` is set. `TEST_ALL=1` (as in `scripts/campaigns tests`) turns sampling off.
The fast and standard tiers try fewer random cases than a run without `--tier`: see `case_count`.
"""

from __future__ import annotations

import itertools
import math
import os
import time
from collections.abc import Collection, Iterator
from random import Random
from typing import TypeVar

T = TypeVar("T")

RUN_ALL = bool(os.environ.get("TEST_ALL"))
SEED = int(os.environ.get("TEST_SEED") or 0)
SAMPLE_DIVISOR = 5
is_lower_tier = False
"""Whether pytest runs the fast or the standard tier. `conftest.py` sets this before the tests are collected."""


def case_count(full: int) -> int:
    """Return how many random cases an expensive property test tries: `full`, or a fifth of it in the lower tiers."""
    return math.ceil(full / SAMPLE_DIVISOR) if is_lower_tier and not RUN_ALL else full


def sample(values: Collection[T], number: int) -> list[T]:
    """Return a seeded sample of `number` values in their original order, or all values if `TEST_ALL` is set."""
    chosen = set(Random(SEED).sample(range(len(values)), min(number, len(values))))
    return [value for index, value in enumerate(values) if RUN_ALL or index in chosen]


def iter_randoms(cases: int) -> Iterator[Random]:
    """Yield a seeded generator for each case of a fuzz test. With `TEST_FUZZ_S`, go on for that many seconds."""
    until_s = time.monotonic() + float(os.environ.get("TEST_FUZZ_S") or 0)
    for n in itertools.takewhile(lambda n: n < cases or time.monotonic() < until_s, itertools.count()):
        yield Random(f"{SEED}/{n}")
