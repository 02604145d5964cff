"""A private Grid Engine cluster and a private HTCondor pool that all tests of a process share."""

from __future__ import annotations

import atexit
import tempfile
from functools import cache
from pathlib import Path

from tests.support.servers.gridengine import GridEngineServer
from tests.support.servers.htcondor import HtCondorServer


@cache
def get_shared_gridengine() -> GridEngineServer:
    """Start a Grid Engine cluster that stops when this process exits. Tests need the `gridengine` marker for it."""
    server = GridEngineServer(Path(tempfile.mkdtemp(prefix="warrener-gridengine-")))
    atexit.register(server.stop)
    server.start()
    return server


@cache
def get_shared_htcondor() -> HtCondorServer:
    """Start an HTCondor pool that stops when this process exits. Tests need the `htcondor` marker for it."""
    server = HtCondorServer(Path(tempfile.mkdtemp(prefix="warrener-htcondor-")))
    atexit.register(server.stop)
    server.start()
    return server
