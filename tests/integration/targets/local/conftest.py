"""Fixtures for `LocalTarget`. Behavior that all targets share is tested in `tests/contract/targets/`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.contract.suites.targets import ENV, cancel_all
from warrener.targets.base import Job
from warrener.targets.local import LocalTarget


@pytest.fixture
async def target(tmp_path: Path) -> AsyncIterator[LocalTarget]:
    yield LocalTarget(tmp_path / "attempts")
    await cancel_all(LocalTarget(tmp_path / "attempts"))


@pytest.fixture
def job(tmp_path: Path):
    def make(*argv: str, **fields) -> Job:
        return Job(argv=argv, directory=tmp_path, env=ENV | fields.pop("env", {}), **fields)

    return make
