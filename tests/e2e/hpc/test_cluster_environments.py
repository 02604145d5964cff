"""Environments on Slurm behind SSH, for an ordinary account that has neither conda nor uv there."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence

import pytest
from rattler import Subdir
from uv import find_uv_bin

from tests.e2e.hpc.test_target_flag import CLUSTER, EXAMPLES, Project, project  # noqa: F401 - a fixture
from tests.support.servers.slurm import SlurmServer
from tests.tiers import PIXI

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


def test_staged_job_runs_on_the_cluster(user: Project, slurm: SlurmServer) -> None:
    user.run("cp", "-r", f"{EXAMPLES}/staged-job/.", ".")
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


def check_upgrade(user: Project, add: Sequence[str], *, before: str, after: str, other: str, change: str) -> None:
    """Check that the jobs of `w.yaml` follow a lock file, on this machine and on the cluster. `add` changes it."""
    commands = [("warrener", "run", "w.yaml"), ("warrener", "run", "w.yaml", "--target", CLUSTER)]
    user.run(*add, before)
    for command in commands:
        user.run(*command)
        assert user.read_lines("results/version.txt") == [before.partition("==")[2]]
    user.run(*add, other)
    for command in commands:
        assert "0 to run, 2 cached" in user.run(*command, "--dry-run")
        assert "2 cached" in user.run(*command)
    user.run(*add, after)
    for command in commands:
        assert f"will run: the package {change}\n" in user.run(*command, "--dry-run")
        assert "1 ran, 1 cached" in user.run(*command)
        assert user.read_lines("results/version.txt") == [after.partition("==")[2]]


def write_workflow(user: Project, command: str) -> None:
    tasks = {
        "version": {"outputs": "version.txt", "shell": f"{command} > version.txt"},
        "plain": {"outputs": "plain.txt", "shell": "seq 3 > plain.txt"},
    }
    user.write("w.yaml", publish=["version.txt"], tasks=tasks)


def test_uv_project_needs_no_software_field(user: Project) -> None:
    uv = find_uv_bin()
    user.env |= {"UV_SYSTEM_CERTS": "1", "UV_PYTHON_DOWNLOADS": "never"}
    user.run(uv, "init", "--package", "--name", "lab", "--vcs", "none")
    user.run(uv, "add", "markupsafe", 'pywin32; sys_platform == "win32"')
    (user.directory / "src/lab/__init__.py").write_text("import six\ndef main():\n    print(six.__version__)\n")
    write_workflow(user, "lab")
    change = "six changed from 1.16.0 to 1.17.0"
    check_upgrade(user, (uv, "add"), before="six==1.16.0", after="six==1.17.0", other="idna", change=change)

    (user.directory / "src/lab/__init__.py").write_text("def main():\n    print('edited')\n")
    for target in ("local", CLUSTER):
        user.run("warrener", "run", "w.yaml", "--target", target)
        assert user.read_lines("results/version.txt") == ["edited"]

    flow = "import six, warrener\n@warrener.task\ndef t():\n    return six.__file__\n"
    (user.directory / "flow.py").write_text(flow + "@warrener.workflow\ndef flow():\n    return t()\n")
    assert f"{user.remote_home}/warrener-jobs/" in user.run("warrener", "run", "flow.py", "--target", CLUSTER)


@pytest.mark.pixi
def test_pixi_project_needs_no_software_field(user: Project) -> None:
    (user.directory / "names.json").write_text("{}")  # Otherwise pixi would ask a server which packages are on PyPI.
    (user.directory / "pixi.toml").write_text(
        f'[workspace]\nchannels = ["conda-forge"]\nplatforms = ["{Subdir.current()}"]\n'
        'conda-pypi-map = {conda-forge = "names.json"}\n'
    )
    user.run(PIXI, "add", "--no-install", "python=3.12", "jq")
    write_workflow(user, "python -c 'import six; print(six.__version__)' | jq -Rr .")
    add = (str(PIXI), "add", "--no-install", "--pypi")
    change = "six changed from 1.16.0 to 1.17.0"
    check_upgrade(user, add, before="six==1.16.0", after="six==1.17.0", other="idna", change=change)

    manifest = user.directory / "pixi.toml"
    manifest.write_text(manifest.read_text().replace("3.12", "3.13"))
    assert "pixi.lock is out of date" in user.run("warrener", "run", "w.yaml", exit_code=2)


def test_script_runs_with_the_locked_packages_of_its_project(user: Project) -> None:
    uv = find_uv_bin()
    user.env |= {"UV_SYSTEM_CERTS": "1", "UV_PYTHON_DOWNLOADS": "never"}
    user.run(uv, "init", "--bare", "--name", "lab")
    user.run(uv, "add", "six==1.16.0")
    script = "import os, six\nprint(six.__version__, 'SLURM_JOB_ID' in os.environ, file=open(snakemake.output[0], 'w'))"
    (user.directory / "a.py").write_text(script)
    user.write("w.yaml", publish=["out"], tasks={"a": {"script": "a.py", "outputs": ["out"]}})
    for target, expected in (("local", "1.16.0 False"), (CLUSTER, "1.16.0 True")):
        user.run("warrener", "run", "w.yaml", "--target", target)
        assert (user.directory / "results/out").read_text().strip() == expected
