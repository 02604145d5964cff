"""Servers for the end-to-end tests that are not about the start or the death of a server."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.kill_loop.installations import MultiProcessInstallation
from tests.support.terminal import Terminal


@pytest.fixture(scope="session")
def shared_server() -> Iterator[Terminal]:
    """Provide the terminal of one `warrener up` with four slots, for all tests.

    A test must work in its own directory, and leave no job running. It needs a private server if it changes settings
    or limits, lets a schedule fire, cleans up, or examines everything that the server has stored.
    """
    with tempfile.TemporaryDirectory(prefix="warrener-") as directory:
        terminal = Terminal.create(Path(directory))
        with terminal.run_up("--slots", "4"):
            yield terminal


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
