"""The part of a cache key that stands for the packages of an environment."""

from __future__ import annotations

import tempfile
from itertools import combinations, pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from warrener.fs.site_layout import SiteLayout
from warrener_services.job_submission.inputs.package_history import PackageHistory

ENVIRONMENT = ["default", "", ".venv"]
PACKAGES = st.dictionaries(st.sampled_from("abc"), st.sampled_from("12"), min_size=1)


def identify_each(states: list[dict[str, str]]) -> list[str]:
    """Return the IDs that a new worker gives to each state of an environment."""
    with tempfile.TemporaryDirectory() as directory:
        site = SiteLayout("site", Path(directory))
        return [PackageHistory(site).identify(ENVIRONMENT, state, is_saved=True).id for state in states]


@given(st.lists(PACKAGES, max_size=8))
@settings(max_examples=40, deadline=None)
def test_result_is_reused_only_while_its_packages_are_installed(states: list[dict[str, str]]) -> None:
    seen = zip(states, identify_each(states), strict=True)
    shared = [(before, after) for (before, first), (after, second) in combinations(seen, 2) if first == second]
    assert all(before.items() <= after.items() for before, after in shared)


@given(st.lists(PACKAGES, max_size=8))
@settings(max_examples=40, deadline=None)
def test_added_package_changes_nothing(states: list[dict[str, str]]) -> None:
    seen = zip(states, identify_each(states), strict=True)
    additions = [
        (first, second) for (before, first), (after, second) in pairwise(seen) if before.items() <= after.items()
    ]
    assert all(first == second for first, second in additions)


def test_downgrade_finds_the_earlier_results() -> None:
    first, second, third = identify_each([{"a": "1"}, {"a": "2"}, {"a": "1"}])
    assert first == third != second


@pytest.mark.parametrize(
    ("before", "after", "is_forced"),
    [
        ({"aiormq": "7.2.4", "pamqp": "4.0.1"}, {"aiormq": "7.2.8", "pamqp": "6.0.0"}, True),
        ({"pamqp": "4.0.1 (files 0a1b2c3d)"}, {"pamqp": "6.0.0"}, True),
        ({"typing-extensions": "3.7.4"}, {"typing-extensions": "4.15.0"}, True),  # pydantic needs it.
        ({"pamqp": "4.0.1", "numpy": "1.26"}, {"pamqp": "6.0.0", "numpy": "2.4"}, False),
        ({"jinja2": "3.1.6"}, {"jinja2": "3.1.7"}, False),
        ({"django": "4.2"}, {"django": "6.0"}, False),  # Only an extra needs it.
    ],
)
def test_upgrade_that_warrener_has_forced_is_recognized(
    tmp_path: Path, before: dict[str, str], after: dict[str, str], *, is_forced: bool
) -> None:
    history = PackageHistory(SiteLayout("site", tmp_path))
    first = history.identify(ENVIRONMENT, before, is_saved=True)
    assert history.identify(ENVIRONMENT, after, is_saved=True).id != first.id
    assert history.list_replaced_by_warrener(ENVIRONMENT, after) == ([first] if is_forced else [])


def test_dry_run_writes_nothing(tmp_path: Path) -> None:
    PackageHistory(SiteLayout("site", tmp_path)).identify(ENVIRONMENT, {"a": "1"}, is_saved=False)
    assert not [*tmp_path.iterdir()]
