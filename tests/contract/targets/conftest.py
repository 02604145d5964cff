"""Limits the conformance suite to a sample of its tests on the slow targets."""

from __future__ import annotations

import pytest

from tests.support.sampling import sample

SAMPLE_SIZES = {"slurm": 15, "pilots": 15, "ssh": 15, "slurm over ssh": 8, "kubernetes": 8}
"""The number of tests to run on each of the slow targets."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run only a sample of the tests on the slow targets, and deselect the rest."""
    omitted = set()
    for name, number in SAMPLE_SIZES.items():
        candidates = [
            item for item in items if getattr(item, "callspec", None) and item.callspec.params.get("testbed") == name
        ]
        omitted |= set(candidates) - set(sample(candidates, number))
    config.hook.pytest_deselected(items=[item for item in items if item in omitted])
    items[:] = [item for item in items if item not in omitted]
