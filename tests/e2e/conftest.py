"""A multi-process installation that is shared by the tests of one module."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.kill_loop.installations import MultiProcessInstallation


@pytest.fixture(scope="module")
def testbed(request: pytest.FixtureRequest) -> Iterator[MultiProcessInstallation]:
    """Provide an installation with the module's `SETTINGS`. Its directory is kept if a test fails."""
    failed_before = request.session.testsfailed
    directory = Path(tempfile.mkdtemp(prefix=f"warrener-{request.path.stem}-"))
    directory.chmod(0o755)
    with MultiProcessInstallation(directory / "fleet", request.module.SETTINGS) as place:
        yield place
    if request.session.testsfailed == failed_before:
        shutil.rmtree(directory)
