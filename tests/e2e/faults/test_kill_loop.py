"""Services are killed under load, in fleet and embedded mode. Every accepted run must finish correctly, once."""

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
@pytest.mark.timeout(900)
@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.parametrize("where", ["fleet", "embedded"])
async def test_repeated_kills_lose_and_duplicate_nothing(where: str) -> None:
    directory = Path(tempfile.mkdtemp(prefix=f"warrener-storm-{where}-"))
    directory.chmod(0o755)
    about = f"TEST_SEED={SEED}, logs in {directory}"
    print(about)  # noqa: T201 - Printed first, in case the test is killed.
    verdict = await run_kill_loop(where, directory, kills=KILLS, seed=SEED, rate=RATE_PER_S, within_s=780)
    print(verdict.format_table())  # noqa: T201 - Useful in the test report.
    assert not verdict.messages, "\n".join([about, *verdict.messages])
    assert verdict.trials == KILLS, about
    assert verdict.runs > KILLS, about
    shutil.rmtree(directory)
