"""Files move between a laptop and real Pods through MinIO, with the real CLI."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.kubernetes import build_config
from tests.support.servers.containers import build_layer
from tests.support.servers.kubernetes import BUSYBOX_IMAGE, Namespace
from tests.support.servers.s3 import SECRET_KEY, Bucket
from tests.support.terminal import Terminal

LARGE_BYTES = 1024 * 1024
pytestmark = pytest.mark.timeout(900)


@dataclass
class Project:
    """A workflow's directory with the profile `cloud`."""

    terminal: Terminal
    storage: str
    config: dict[str, object]

    def __truediv__(self, name: str) -> Path:
        return self.terminal.directory / name

    def warrener(self, *args: str, code: int = 0) -> str:
        config = ", ".join(
            f"{name} = {json.dumps(value, separators=(',', '='))}" for name, value in self.config.items()
        )
        (self / "warrener.toml").write_text(
            f'[profiles.cloud]\ntarget = "kubernetes"\nstorage = "{self.storage}"\ntarget_config = {{{config}}}\n'
        )
        with self.terminal.start(*args) as process:
            try:
                output, _ = process.communicate(timeout=400)
            finally:
                process.kill()
        print(output)  # noqa: T201
        assert process.returncode == code
        assert SECRET_KEY not in output
        return " ".join(output.split())

    def run(self, *, code: int = 0, **fields: object) -> str:
        (self / "flow.yaml").write_text(json.dumps({"workflow": "flow", **fields}))
        return self.warrener("run", "flow.yaml", "--profile", "cloud", code=code)

    def find(self, pattern: str) -> list[Path]:
        return sorted((self / "state").rglob(pattern))


@pytest.fixture
def project(tmp_path: Path, kubernetes_namespace: Namespace, runner_image: str, bucket: Bucket) -> Iterator[Project]:
    (tmp_path / "project").mkdir()
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    terminal = Terminal.create(tmp_path / "project", PATH=path, **bucket.server.env)
    with kubernetes_namespace.cluster.forward_to_host(bucket.server.port) as address:
        config = json.loads(build_config(kubernetes_namespace.kubeconfig, runner_image, None))
        config |= {"storage_endpoint": f"http://{address}", "share_credentials": True}
        yield Project(terminal, f"{bucket.url}/w", config)


@pytest.mark.samtools
def test_variant_calling_gives_the_local_results(project: Project, kubernetes_namespace: Namespace) -> None:
    shutil.copytree(Path(__file__).parents[3] / "examples/variant-calling", project / ".", dirs_exist_ok=True)
    subprocess.run(["./prepare.py"], cwd=project / ".", env=project.terminal.environment, check=True)
    with (project / "variants.yaml").open("a") as workflow:
        workflow.write("    target: local\n")  # The last task needs Python, which the image lacks.
    layer = build_layer(["bash", "bwa", "samtools", "bcftools"])
    project.config["image"] = kubernetes_namespace.cluster.import_image("localhost/variant-calling:1", [layer])
    calls = []
    for options in (["--profile", "cloud"], ["--force"]):
        project.warrener("run", "variants.yaml", *options)
        lines = (project / "results/vcf/P1.vcf").read_text().splitlines()
        calls.append([line for line in lines if "Date=" not in line])
        assert (project / "results/somatic.svg").stat().st_size
        shutil.rmtree(project / "results")
    assert calls[0] == calls[1]
    assert not calls[0][-1].startswith("#")


def test_large_files_stay_in_the_bucket_until_this_host_needs_them(
    project: Project, kubernetes_namespace: Namespace, bucket: Bucket
) -> None:
    keys = (f"--from-literal={name}={value}" for name, value in bucket.server.env.items())
    kubernetes_namespace.kubectl("create", "secret", "generic", "keys", *keys)
    project.config |= {"storage_secret": "keys", "share_credentials": False}
    (project / "source").write_bytes(data := os.urandom(LARGE_BYTES))
    (project / "../outside").write_bytes(b"outside")
    tasks = {
        "a": {"shell": "cat source source >large; env >env", "inputs": ["source"], "outputs": ["large", "env"]},
        "b": {
            "shell": "{ wc -c <large; cat ../outside; } >final",
            "inputs": ["large", "../outside"],
            "outputs": ["final"],
        },
    }
    project.run(tasks=tasks, publish=["final", "env"])
    assert (project / "results/final").read_text() == f"{2 * LARGE_BYTES}\noutside"
    assert SECRET_KEY not in (project / "results/env").read_text()
    digest = hashlib.sha256(data * 2).hexdigest()
    [key] = (key for key in bucket.list_keys("w/sites/") if key.endswith(digest))
    assert project.find(digest) == []

    project.warrener("runs", "download", "last", "large", "--output", "copy")  # This command has no profile.
    assert hashlib.sha256((project / "copy").read_bytes()).hexdigest() == digest

    for path in project.find(digest):
        path.unlink()
    bucket.write(key, b"damaged")
    (project / "../outside").write_bytes(b"changed")
    project.run(tasks=tasks, publish=["final"])
    assert (project / "results/final").read_text() == f"{2 * LARGE_BYTES}\nchanged"


def test_cached_outputs_depend_on_the_default_image(project: Project) -> None:
    tasks = {"a": {"shell": "command -v python3 >out || true", "outputs": ["out"]}}
    dry_run = ("run", "flow.yaml", "--profile", "cloud", "--dry-run")
    project.run(tasks=tasks, publish=["out"])
    assert (project / "results/out").read_text()
    assert "1 cached" in project.warrener(*dry_run)
    project.config["image"] = BUSYBOX_IMAGE
    assert "the target's image changed" in project.warrener(*dry_run)
    project.run(tasks=tasks, publish=["out"])
    assert not (project / "results/out").read_text()


def test_jobs_without_declared_files_pass_on_their_changes(project: Project) -> None:
    (project / "tool.sh").write_text("echo tool")
    tasks = {
        "a": {"shell": "echo local >log; touch old; mkdir empty", "target": "local"},
        "b": {"shell": "sh tool.sh >>log; rm old; seq 100000 >empty/numbers; ln -s log link", "needs": ["a"]},
        "c": {"shell": "test ! -e old && tail -1 empty/numbers >>link", "needs": ["b"]},
        "d": {"shell": "cp log result", "needs": ["c"], "outputs": ["result"], "target": "local"},
    }
    project.run(tasks=tasks, publish=["result"])
    assert (project / "results/result").read_text() == "local\ntool\n100000\n"


def test_failures_are_explained_and_leave_their_files(project: Project) -> None:
    (project / "source").write_text("source")
    tasks = {
        "partial": {"shell": "echo half >out; ls missing 2>errors.log", "outputs": ["out"]},
        "edit": {"shell": "echo more >>source", "inputs": ["source"]},
        "absolute": {"shell": "true", "inputs": ["/etc/passwd"]},
        "resume": {"shell": "true", "checkpoint": {"exit": 85}},
    }
    output = project.run(tasks=tasks, code=1)
    assert "missing: No such file" in output
    assert [path.read_text() for path in project.find("failed/*/*/out")] == ["half\n"]
    assert "the input source was modified" in output
    assert "/etc/passwd is an absolute path" in output
    assert "a checkpoint would be lost" in output


FUNCTIONS = """
from pathlib import Path
from warrener import task, workflow

@task
def produce(source: str):
    Path("returned.txt").write_text(Path(source).read_text())
    return list(range(200_000)), Path("returned.txt")

@task
def consume(pair, forget: bool):
    if forget:
        Path("forgotten.txt").write_text("lost")
    return f"{pair[1].read_text()} {sum(pair[0])}"

@workflow
def flow(forget: bool = False):
    return consume(produce("source.txt"), forget)
"""


def test_functions_pass_large_values_and_files(project: Project) -> None:
    (project / "flow.py").write_text(FUNCTIONS)
    (project / "source.txt").write_text("total")
    command = ("run", "flow.py", "--profile", "cloud")
    assert f"total {sum(range(200_000))}" in project.warrener(*command)
    assert "forgotten.txt" in project.warrener(*command, "-p", "forget=true", code=1)


def test_unusable_storage_is_explained(project: Project) -> None:
    tasks = {"a": {"shell": "touch a"}}
    project.storage = "s3://no-such-bucket"
    assert "has no such bucket" in project.run(tasks=tasks, code=2)
    project.storage = ""
    assert "has no way to transfer files" in project.run(tasks=tasks, code=2)
