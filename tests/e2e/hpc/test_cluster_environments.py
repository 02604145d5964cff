"""Environments on Slurm behind SSH, for an ordinary account that has neither conda nor uv there."""

from __future__ import annotations

import os
import shutil

import pytest

from tests.e2e.hpc.test_target_flag import CLUSTER, EXAMPLES, Project, project  # noqa: F401 - a fixture
from tests.support.servers.slurm import SlurmServer

pytestmark = [pytest.mark.ssh, pytest.mark.slow, pytest.mark.timeout(900)]

FLOW = """
import os, sys
from warrener import task, workflow

@task(conda="environment.yml")
def in_conda():
    import idna
    assert idna.__file__.startswith(os.environ["CONDA_PREFIX"]) and "SLURM_JOB_ID" in os.environ
    return f"{os.environ['GREETING']} 3.{sys.version_info.minor}"

@task
def in_default(text):
    import six
    assert os.path.exists(os.path.expanduser("~/fixed"))
    print(text, "and six", six.__version__)

@workflow(defaults={"pip": ["six==1.16.0"]})
def flow():
    in_default(in_conda())
"""


@pytest.fixture
def user(project: Project) -> Project:  # noqa: F811
    """Provide a project that can reach the package servers in the same way as the tests."""
    project.env |= {name: value for name, value in os.environ.items() if name.upper().startswith(("SSL_", "HTTPS_"))}
    return project


def test_gateway_experiment_runs_on_the_cluster(user: Project, slurm: SlurmServer) -> None:
    user.run("cp", "-r", f"{EXAMPLES}/gateway-experiment/.", ".")
    command = ("warrener", "run", "experiment.yaml", "--target", CLUSTER)
    output = user.run(*command)
    assert "analyze | 1461 days" in output
    assert "- warmest: 2014-08-11, 35.6 °C" in user.read_lines("results/2012-2015/report.md")
    assert (user.directory / "results/2012-2015/seattle-weather.png").read_bytes().startswith(b"\x89PNG")
    assert len([*user.remote_home.glob("warrener-jobs/*/envs/*/lib/*/site-packages/matplotlib")]) == 1
    assert not [*user.directory.glob(".warrener/site/envs/*/lib/*/site-packages/matplotlib")]
    assert "seattle-weather.analyze" in slurm.run("squeue", "-h", "-t", "all", "-o", "%j")
    again = user.run(*command)
    assert "| built in" not in again
    assert "1 cached" in again


def test_functions_run_in_their_environments_also_after_a_purge(user: Project) -> None:
    (user.directory / "flow.py").write_text(FLOW)
    (user.directory / "environment.yml").write_text(
        "channels: [conda-forge]\ndependencies: [python=3.12, pip: [idna]]\nvariables: {GREETING: Python}\n"
    )
    output = user.run("warrener", "run", "flow.py", "--target", CLUSTER, exit_code=1)
    assert "in_conda succeeded" in output
    (envs,) = user.remote_home.glob("warrener-jobs/*/envs")
    shutil.rmtree(envs)
    (user.remote_home / "fixed").touch()
    run = output.partition("Started run ")[2].split()[0]
    user.run("warrener", "rerun", run)
    assert "1 ran, 1 cached" in user.run("warrener", "status", "last", "--watch")
    assert "Python 3.12 and six 1.16.0" in user.run("warrener", "logs", "last", "in_default")


def test_environment_that_is_purged_during_a_run_is_rebuilt(user: Project) -> None:
    tasks = {
        "purge": {"shell": 'rm -r "$VIRTUAL_ENV"'},
        "each": {"needs": ["purge"], "for_each": [0, 1, 2], "shell": 'test -x "$VIRTUAL_ENV/bin/python"'},
    }
    user.write("w.yaml", defaults={"pip": []}, tasks=tasks)
    assert "4 ran" in user.run("warrener", "run", "w.yaml", "--target", "slurm")
