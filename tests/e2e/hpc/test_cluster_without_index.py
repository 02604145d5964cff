"""`--on` brings Warrener and the project's packages to a cluster that has only a Python, and no package index."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.support.account import get_ordinary_account
from tests.support.cluster_project import Project, open_project
from tests.support.servers.slurm import SlurmServer
from tests.support.wheels import write_wheel

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(600)]

PROJECT = """
[project]
name = "lab"
version = "1"
requires-python = ">=3.11"
dependencies = ["scoring==2"]
[tool.uv]
no-index = true
find-links = ["{url}"]
"""
FLOW = """
import os
from warrener import task, workflow

@task
def score():
    import scoring
    return f"version {scoring.VERSION}, in Slurm: {'SLURM_JOB_ID' in os.environ}"

@workflow
def scores():
    return score()
"""
BACKEND = """
import shutil

def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    import builder
    shutil.copy("scoring-2-py3-none-any.whl", wheel_directory)
    return "scoring-2-py3-none-any.whl"
"""
SOURCE_PROJECT = """
[project]
name = "scoring"
version = "2"
[build-system]
requires = ["builder"]
build-backend = "backend"
backend-path = ["."]
"""


@pytest.fixture
def project(slurm: SlurmServer) -> Iterator[Project]:
    """A project whose cluster can reach the web only through a proxy that does not exist."""
    with open_project(slurm, "http_proxy=http://127.0.0.1:1 https_proxy=http://127.0.0.1:1") as opened:
        opened.env["UV_NO_CACHE"] = "1"
        yield opened


@pytest.fixture
def index_url(tmp_path: Path) -> Iterator[str]:
    write_wheel(tmp_path, "scoring", 2)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(tmp_path))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def test_python_workflow_runs_in_its_locked_environment(project: Project, index_url: str) -> None:
    project.link_installation()
    (project.directory / "pyproject.toml").write_text(PROJECT.format(url=index_url))
    (project.directory / "flow.py").write_text(FLOW)
    project.run(find_uv_bin(), "lock", "--python", get_ordinary_account().python)
    first = project.run("warrener", "run", "flow.py", "--on", "HPC", "--target", "slurm")
    assert "Uploading scoring-2-py3-none-any.whl" in first
    assert "version 2, in Slurm: True" in first
    assert "Uploading scoring" not in project.run("warrener", "run", "flow.py", "--on", "HPC", "--dry-run")


def test_package_without_a_wheel_is_built_on_the_host(project: Project, index_url: str, tmp_path: Path) -> None:
    source = tmp_path / "scoring-2"
    source.mkdir()
    (source / "backend.py").write_text(BACKEND)
    (source / "pyproject.toml").write_text(SOURCE_PROJECT)
    shutil.move(tmp_path / "scoring-2-py3-none-any.whl", source)
    shutil.make_archive(str(source), "gztar", tmp_path, source.name)
    write_wheel(tmp_path, "builder", 1)
    project.link_installation()
    (project.directory / "pyproject.toml").write_text(PROJECT.format(url=index_url))
    (project.directory / "flow.py").write_text(FLOW)
    project.run(find_uv_bin(), "lock", "--python", get_ordinary_account().python)

    first = project.run("warrener", "run", "flow.py", "--on", "HPC")

    assert "Uploading builder-1-py3-none-any.whl" in first
    assert "Uploading scoring-2.tar.gz" in first
    assert "version 2" in first


def test_first_use_installs_warrener(project: Project) -> None:
    project.write("w.yaml", tasks={"greet": {"shell": "echo hello from $HOME"}})
    first = project.run("warrener", "run", "w.yaml", "--on", "HPC", "--target", "slurm")
    assert "Installing Warrener" in first
    assert f"hello from {project.remote_home}" in first
    assert "Installing Warrener" not in project.run("warrener", "status", "last")
    on_login_node = f"cd {project.remote_directory} && ~/.local/bin/warrener status last"
    assert "succeeded" in project.run("sh", "-c", on_login_node, HOME=str(project.remote_home))
