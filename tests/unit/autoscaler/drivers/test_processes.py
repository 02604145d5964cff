"""Tests for the names of the workers and processes that the process driver starts."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from warrener.core.system.processes import ProcessStatus
from warrener.model.ids import is_valid_name
from warrener_plugins.autoscaler.drivers.processes import ProcessDriver


def get_worker_name(host: str) -> str:
    driver = ProcessDriver("jobs", ["true"], Path("/nowhere"), host=host, environment={}, drain_timeout_s=1)
    return driver._get_worker_name(1)


def test_hosts_with_common_prefix_get_distinct_worker_names() -> None:
    assert get_worker_name("rack-17-of-the-institute-node-1") != get_worker_name("rack-17-of-the-institute-node-2")


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("node-1", "jobs-node-1-1"),
        ("Node_1.Example.org", "jobs-node-1-example-org-1"),
        ("-", "jobs-host-1"),
        ("rack-17-node-204-chassis-3", "jobs-rack-17-node-204-9a15a0-1"),
    ],
)
def test_worker_name_is_normalized_and_shortened(host: str, name: str) -> None:
    assert get_worker_name(host) == name
    assert is_valid_name(name)


def test_start_time_is_read_for_process_with_non_ascii_name(tmp_path: Path) -> None:
    # The kernel truncates process names to 15 bytes, which splits the last character of this name.
    executable = tmp_path / "auswertung-groß"
    executable.symlink_to(str(shutil.which("sleep")))
    with subprocess.Popen([executable, "60"]) as process:
        try:
            assert ProcessStatus(process.pid).start_time
        finally:
            process.kill()
