"""A fixed sample of the generated projects. `python -m tests.reference.files 0-499` runs more of them."""

from __future__ import annotations

import os
from collections.abc import Iterable

import pytest

from tests.reference.files.installation import Installation, Options
from tests.reference.files.scenario import Scenario, ViolationError
from tests.support.sampling import sample

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

_AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="Switching to another account needs root.")


def check_seeds(options: Options, seeds: Iterable[int]) -> None:
    with Installation(options) as installation:
        for seed in seeds:
            scenario = Scenario(seed, installation)
            try:
                scenario.run()
            except ViolationError as violation:
                pytest.fail("\n".join([f"seed {seed}:", *scenario.log, str(violation)]), pytrace=False)


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param([100, 6], id="sample-sheet-and-outputs-in-the-project"),
        pytest.param([5], id="rerun-and-deleted-results", marks=pytest.mark.slow),
        pytest.param([2], id="large-files-and-databases", marks=pytest.mark.slow),
        pytest.param([12], id="git-and-killed-server", marks=pytest.mark.slow),
        pytest.param([300, 301], id="background-processes-and-nested-files", marks=pytest.mark.slow),
    ],
)
def test_results_equal_those_of_plain_bash(seeds: list[int]) -> None:
    check_seeds(Options(), seeds)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        pytest.param(Options(server="embedded"), id="embedded"),
        pytest.param(Options(as_ordinary_user=True), id="ordinary-user", marks=_AS_ROOT),
        pytest.param(Options(target="ssh"), id="ssh", marks=pytest.mark.ssh),
        pytest.param(Options(target="slurm", as_ordinary_user=True), id="slurm", marks=pytest.mark.slurm),
        pytest.param(Options(server="bucket"), id="bucket", marks=[pytest.mark.s3, pytest.mark.rabbitmq]),
        pytest.param(Options(server="remote"), id="remote-gateway"),
    ],
)
def test_results_equal_those_of_plain_bash_in_every_installation(options: Options) -> None:
    check_seeds(options, sample([3, 27, 103], 2))
