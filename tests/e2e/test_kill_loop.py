"""Kills under load, on both ways to deploy: every accepted run ends as it should, once."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import pytest

from tests.chaos.kill_loop.campaign import run_kill_loop
from tests.support.sampling import RUN_ALL, SEED

KILLS = 20 if RUN_ALL else 8
RATE_PER_S = 3.0


@pytest.mark.slow
@pytest.mark.timeout(420)
@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.parametrize("where", ["fleet", "embedded"])
async def test_a_storm_of_kills_loses_and_doubles_nothing(where: str) -> None:
    directory = Path(tempfile.mkdtemp(prefix=f"warrener-storm-{where}-"))
    directory.chmod(0o755)
    about = f"TEST_SEED={SEED}, logs in {directory}"
    print(about)  # noqa: T201 - also when the test is ended from outside
    verdict = await run_kill_loop(where, directory, kills=KILLS, seed=SEED, rate=RATE_PER_S, within_s=330)
    print(verdict.format_table())  # noqa: T201 - worth having in the report
    assert not verdict.messages, "\n".join([about, *verdict.messages])
    assert verdict.trials == KILLS, about
    assert verdict.runs > KILLS, about
    shutil.rmtree(directory)
