"""The job that keeps a project's server, on a real Slurm."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.servers.slurm import SlurmServer
from warrener_services.cli.launch import server_job


def test_pending_job_is_left_in_the_queue_and_its_reason_is_shown(
    slurm: SlurmServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {**slurm.env, server_job.OPTIONS_VARIABLE: "--hold --mem=10M"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(server_job, "_START_TIMEOUT_S", 0)
    (state := tmp_path / ".warrener").mkdir(mode=0o700)
    notes: list[str] = []

    server_job.wait_for_job_server(state, notes.append)

    job = server_job.ensure_job(state)
    slurm.run("scancel", job)
    assert notes == [f"The server runs on the login node until Slurm starts its job {job} (JobHeldUser)."]
