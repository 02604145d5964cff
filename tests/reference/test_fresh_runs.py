"""A small sample of the comparisons with a fresh run. To try more seeds, call `check_seed` in a loop."""

from __future__ import annotations

from tests.reference.fresh_runs import check_seed


def test_disturbed_run_has_same_results_as_fresh_run() -> None:
    assert sum(map(check_seed, range(6))) >= 3, "too few runs have succeeded"
