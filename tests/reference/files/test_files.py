"""A fixed sample of the generated projects. `python -m tests.reference.files 0-299` runs more of them."""

from __future__ import annotations

import os
from collections.abc import Iterable

import pytest

from tests.reference.files.installation import Installation, Options
from tests.reference.files.scenario import Scenario, ViolationError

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


def test_results_equal_those_of_plain_bash() -> None:
    # File times and a killed command; an edit before `rerun`; a sample sheet.
    check_seeds(Options(), [13, 51, 100])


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
    check_seeds(options, [0, 60, 237])
