"""The names of workers that are processes."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from warrener.core.ids import is_valid_name
from warrener_services.autoscaler.drivers import processes
from warrener_services.autoscaler.drivers.processes import ProcessDriver


def name_on(host: str) -> str:
    driver = ProcessDriver("jobs", ["true"], Path("/nowhere"), host=host, environment={}, drain_timeout_s=1)
    return driver._get_worker_name(1)


def test_hosts_whose_names_begin_alike_have_workers_of_other_names() -> None:
    assert name_on("rack-17-of-the-institute-node-1") != name_on("rack-17-of-the-institute-node-2")


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("node-1", "jobs-node-1-1"),
        ("Node_1.Example.org", "jobs-node-1-example-org-1"),
        ("-", "jobs-host-1"),
        ("rack-17-node-204-chassis-3", "jobs-rack-17-node-204-9a15a0-1"),
    ],
)
def test_a_name_of_a_worker_is_plain_and_short(host: str, name: str) -> None:
    assert name_on(host) == name
    assert is_valid_name(name)


def test_a_process_may_have_any_name(tmp_path: Path) -> None:
    program = tmp_path / "auswertung-groß"  # the kernel cuts names after 15 bytes, here within a letter
    program.symlink_to(str(shutil.which("sleep")))
    with subprocess.Popen([program, "60"]) as process:
        try:
            assert processes._read_start_time(process.pid) is not None
        finally:
            process.kill()
