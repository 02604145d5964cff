"""Kills under load, on both ways to deploy: every accepted run ends as it should, once."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import pytest

from tests.chaos.kill_loop.campaign import storm_on
from tests.support.sampling import ALL, SEED

KILLS = 20 if ALL else 8
RATE_PER_S = 3.0


@pytest.mark.slow
@pytest.mark.timeout(420)
@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.parametrize("where", ["fleet", "embedded"])
async def test_a_storm_of_kills_loses_and_doubles_nothing(where: str) -> None:
    folder = Path(tempfile.mkdtemp(prefix=f"warrener-storm-{where}-"))
    folder.chmod(0o755)
    about = f"TEST_SEED={SEED}, logs in {folder}"
    print(about)  # noqa: T201 - also when the test is ended from outside
    verdict = await storm_on(where, folder, kills=KILLS, seed=SEED, rate=RATE_PER_S, within_s=330)
    print(verdict.table())  # noqa: T201 - worth having in the report
    assert not verdict.complaints, "\n".join([about, *verdict.complaints])
    assert verdict.trials == KILLS, about
    assert verdict.runs > KILLS, about
    shutil.rmtree(folder)
