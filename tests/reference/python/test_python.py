"""A fixed sample of the generated programs. `python -m tests.reference.python 0-299` runs more of them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.reference.python.campaign import Campaign
from tests.reference.python.project_campaign import Case, ProjectCampaign
from tests.reference.python.project_comparison import Verdict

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


@pytest.mark.parametrize(
    ("seeds", "package_seeds", "max_refused"),
    [(range(1, 4), [14], 0), pytest.param([0, *range(4, 46)], range(25), 4, marks=pytest.mark.slow)],
)
def test_scripts_with_shared_files_do_what_plain_python_does(
    tmp_path: Path, seeds: Sequence[int], package_seeds: Sequence[int], max_refused: int
) -> None:
    cases = [*map(Case.from_seed, seeds), *map(Case.for_package, package_seeds)]
    campaign = ProjectCampaign(tmp_path)
    outcomes = {case.name: outcome for case, outcome in campaign.check(cases)}
    assert {name: outcome for name, outcome in outcomes.items() if outcome.verdict is Verdict.WRONG} == {}
    refused = {name: outcome for name, outcome in outcomes.items() if outcome.verdict is Verdict.REFUSED}
    assert len(refused) <= max_refused, refused
    assert campaign.counts["calls"] > 5 * len(seeds)
    assert campaign.counts["requests"] > 0
    assert campaign.missing_limits == []
