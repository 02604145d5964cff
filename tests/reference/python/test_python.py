"""A fixed sample of the generated programs. `python -m tests.reference.python 0-499` runs more of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.reference.python.campaign import Campaign

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]


@pytest.mark.parametrize(
    ("seeds", "kills"),
    [
        (range(3), False),
        pytest.param(range(3, 20), False, marks=pytest.mark.slow),
        pytest.param(range(8), True, marks=pytest.mark.slow),
    ],
)
def test_workflows_do_what_plain_python_does(tmp_path: Path, seeds: range, *, kills: bool) -> None:
    with (campaign := Campaign(tmp_path, kills=kills)).start():
        assert campaign.check(seeds) == []
    assert campaign.counts["calls"] > 5 * len(seeds)
    assert bool(campaign.counts["kills of a function"] and campaign.counts["kills of the server"]) == kills
