"""The fleet of real programs that the tests of one file share."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.kill_loop.installations import MultiProcessInstallation


@pytest.fixture(scope="module")
def testbed(request: pytest.FixtureRequest) -> Iterator[MultiProcessInstallation]:
    """Lend a fleet with the module's `SETTINGS`; its folder stays when a test has failed."""
    failed_before = request.session.testsfailed
    directory = Path(tempfile.mkdtemp(prefix=f"warrener-{request.path.stem}-"))
    directory.chmod(0o755)
    with MultiProcessInstallation(directory / "fleet", request.module.SETTINGS) as place:
        yield place
    if request.session.testsfailed == failed_before:
        shutil.rmtree(directory)
