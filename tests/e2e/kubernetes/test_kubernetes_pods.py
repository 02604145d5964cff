"""An ordinary user runs workflows on Kubernetes with a shared volume, through the real CLI."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.account import get_ordinary_account
from tests.support.kubernetes import build_config
from tests.support.servers.containers import Registry, build_layer
from tests.support.servers.kubernetes import BUSYBOX_IMAGE, Namespace

LARGE_BYTES = 1024 * 1024


@dataclass
class Project:
    """A workflow's directory on a PersistentVolumeClaim."""

    directory: Path
    config: str

    def write(self, name: str, text: str) -> None:
        (path := self.directory / name).write_text(text)
        path.chmod(0o600)
        os.chown(path, get_ordinary_account().uid, -1)

    def run(self, file: str, *args: str, code: int = 0) -> str:
        account = get_ordinary_account()
        env = {
            "PATH": "/usr/bin:/bin",
            "HOME": str(self.directory),
            "WARRENER_IDLE_TIMEOUT": "0",
            "HOST_ONLY": "1",
            "WARRENER_LOAD_THROTTLE": "false",
            "WARRENER_SECRETS": str(self.directory / "secrets"),
            "WARRENER_TARGET_CONFIG": self.config,
        }
        command = account.wrap_command(account.python, "-m", "warrener_services.cli", "run", file, *args)
        done = subprocess.run(
            [*command, "--target", "kubernetes"], cwd=self.directory, env=env, text=True, check=False,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        assert done.returncode == code, done.stdout
        return " ".join(done.stdout.split())

    def run_workflow(self, *args: str, code: int = 0, **fields: object) -> str:
        self.write("flow.yaml", json.dumps({"workflow": "flow", **fields}))
        return self.run("flow.yaml", *args, code=code)


@pytest.fixture
def project(kubernetes_namespace: Namespace, runner_image: str) -> Project:
    directory = get_ordinary_account().make_directory()
    config = json.loads(build_config(directory / "kubeconfig", runner_image, None, volume_path=str(directory)))
    config["volume"] = {"persistentVolumeClaim": {"claimName": kubernetes_namespace.create_claim(directory)}}
    project = Project(directory, json.dumps(config))
    project.write("kubeconfig", kubernetes_namespace.kubeconfig.read_text())
    (directory / "secrets").mkdir()
    return project


def test_shell_tasks_share_files_and_see_nothing_else_of_the_volume(project: Project) -> None:
    project.write("large", "x" * LARGE_BYTES)
    project.write("secrets/key", "canary-canary")
    script = """{ wc -c <large; id -u; echo ${HOST_ONLY-unset} ${#KEY}; cat first; touch ~/x
        cat "${PWD%/.warrener/*}/kubeconfig" || echo hidden; } >out/seen
        echo '{"n": 7}' >$WARRENER_OUTPUT"""
    inspect = {
        "container": BUSYBOX_IMAGE,
        "before": {"shell": "echo before >first"},
        "shell": script,
        "after": {"shell": "echo $WARRENER_MAIN_STATE >>out/seen"},
        "env": {"KEY": "secret://key"},
        "inputs": ["large"],
        "outputs": ["out/seen"],
    }
    append = "expr {{ tasks.inspect.output.n }} + 35 | cat out/seen - >all"
    resume = {
        "shell": "[ ${WARRENER_RESUME-} ] || { touch $WARRENER_CHECKPOINT/a; exit $((84 + WARRENER_ATTEMPT)); }",
        "checkpoint": {"exit": 85},
        "inputs": ["large"],
    }
    project.run_workflow(
        tasks={
            "inspect": inspect,
            "default": {"needs": ["inspect"], "shell": append, "outputs": ["all"]},
            "resume": resume,
        },
        publish=["all"],
    )
    expected = f"{LARGE_BYTES} {get_ordinary_account().uid} unset 13 before hidden succeeded 42"
    assert (project.directory / "results/all").read_text().split() == expected.split()


FUNCTIONS = """
import os, sys
from pathlib import Path
from warrener import task, workflow

@task
def make(n: int) -> list[int]:
    return list(range(n))

@task
def describe(small: list[int], large: list[int]) -> str:
    return f"{sum(small)} {len(large)} {sys.executable} {Path('note').read_text()} {os.listdir('.warrener')}"

@workflow
def flow():
    return describe(make(1500), make(100_000))
"""


def test_functions_use_the_python_of_the_image_and_cannot_see_the_state(project: Project) -> None:
    project.write("flow.py", FUNCTIONS)
    project.write("note", "hello")
    assert "1124250 100000 /usr/local/bin/python3 hello ['site']" in project.run("flow.py")


def test_what_a_pod_cannot_provide_is_explained(project: Project, kubernetes_namespace: Namespace) -> None:
    outside = get_ordinary_account().make_directory() / "data"
    outside.write_text("x")
    tasks = {
        "pip": {"shell": "true", "pip": ["numpy"]},
        "modules": {"shell": "true", "modules": ["gcc"]},
        "sif": {"shell": "true", "container": "/images/a.sif"},
        "python": {"argv": ["python3", "-V"], "container": BUSYBOX_IMAGE},
        "outside": {"shell": "true", "inputs": [str(outside)]},
    }
    output = project.run_workflow(tasks=tasks, code=1)
    assert "`pip` is not available on the target kubernetes" in output
    assert "`modules` is not available" in output
    assert "cannot run the Apptainer image" in output
    assert "the task's image has no python3" in output
    assert f"the job needs {outside}, but Pods see only the shared volume" in output
    assert not kubernetes_namespace.list_objects("jobs")


@pytest.mark.containers
def test_cached_job_reruns_only_when_its_tag_moves(project: Project, kubernetes, tmp_path: Path) -> None:
    registry = Registry(tmp_path)
    task = {"shell": "cat /version /proc/sys/kernel/random/uuid >seen", "outputs": ["seen"], "cache": True}

    def run(image: str) -> list[str]:
        project.run_workflow(publish=["seen"], tasks={"inspect": {**task, "container": image}})
        return (project.directory / "results/seen").read_text().split()

    try:
        registry.start()
        with kubernetes.forward_registry(int(registry.address.partition(":")[2])):
            for version in ("one", "two"):
                image = registry.push("moving:1", build_layer(texts={"/version": f"{version}\n"}))
                assert (seen := run(image))[0] == version
            missing = {"a": {"shell": "true", "container": f"{registry.address}/none:1"}}
            assert "none:1: not found" in project.run_workflow(tasks=missing, code=1)
    finally:
        registry.stop()
    assert run(image) == seen  # Without the registry, the node's copy has the same digest.
