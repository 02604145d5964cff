"""A distributed installation in which every service has its own site directory, and runs are kept in a bucket."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.kubernetes import build_config
from tests.support.servers.installation import LocalInstallation
from tests.support.servers.kubernetes import Namespace
from tests.support.servers.s3 import Bucket, MinioServer
from tests.support.servers.sshd import SshServer
from tests.support.terminal import Terminal
from tests.support.waiting import wait_until_sync
from warrener import Client
from warrener.packaging.uploads import Upload

pytestmark = [pytest.mark.rabbitmq, pytest.mark.slow]

FLOW = """
from pathlib import Path
from warrener import task, workflow

@task(cache=True)
def make() -> list[str]:
    return [letter * 400_000 for letter in "abc"]

@task(target="other")
def save(text: str) -> Path:
    Path(text[0]).write_text(text)
    return Path(text[0])

@task
def join(paths: list[Path]) -> str:
    return "".join(path.read_text() for path in paths)

@workflow
def flow() -> str:
    return join(save.map(make()))

if __name__ == "__main__":
    assert flow.run() == "".join(letter * 400_000 for letter in "abc")
"""


@dataclass
class Fleet:
    services: LocalInstallation
    bucket: Bucket
    client: Client

    def start(self, name: str, service: str = "job_submission", **settings: str) -> None:
        site = str(self.services.directory / "disks" / name)
        self.services.run(
            name, [sys.executable, "-m", f"warrener_services.{service}"], WARRENER_SITE_ROOT=site, **settings
        )

    def lose_disk(self, name: str) -> None:
        self.services.kill(name)
        shutil.rmtree(self.services.directory / "disks" / name, ignore_errors=True)

    def run(self, tasks: dict[str, Any], **fields: Any) -> str:
        run = self.client.submit({"workflow": "w", "tasks": tasks, **fields})
        run.result(timeout=200)
        return run.id

    def read(self, run: str, name: str) -> str:
        self.client.download_file(run, name, path := self.services.directory / "download")
        return path.read_text()

    def open_terminal(self, directory: Path) -> Terminal:
        gateway = f"unix:{self.services.state}/gateway.sock"
        return Terminal.create(directory, **self.services.settings, WARRENER_GATEWAY=gateway)

    def call(self, directory: Path, *args: str) -> str:
        return self.open_terminal(directory).check_output(*args)


@pytest.fixture(scope="module")
def fleet(minio: MinioServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    bucket = minio.create_bucket()
    settings = {**minio.env, "WARRENER_STORAGE": f"{bucket.url}/w", "WARRENER_LEASE": "10s", "WARRENER_SLOTS": "4"}
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalInstallation(Path(directory), database="sqlite", settings=settings) as services,
        Client(f"unix:{services.state}/gateway.sock") as client,
    ):
        fleet = Fleet(services, bucket, client)
        for service in ("scheduler", "gateway", "env_setup"):
            fleet.start(service, service)
        fleet.start(
            "staging", "data_staging", WARRENER_STAGE_ROOTS=f"{tmp_path_factory.getbasetemp()}:{bucket.url}/results"
        )
        fleet.start("jobs")
        fleet.start("other", WARRENER_TARGET_NAME="other")
        wait_until_sync((services.state / "gateway.sock").exists, timeout_s=200)
        client.apply({"targets": {"other": {}, "hpc": {}, "pods": {}}})
        yield fleet


def test_pipeline_survives_a_lost_disk_and_is_cached_across_workers(fleet: Fleet, tmp_path: Path) -> None:
    (words := tmp_path / "words").write_text("a b c")
    ran, gate = tmp_path / "ran", f"touch {tmp_path}/waiting; until [ -e {tmp_path}/go ]; do sleep 0.2; done"
    tasks: dict[str, Any] = {
        "fetch": {"stage": [{"from": f"file:{words}", "to": "words"}]},
        "split": {
            "inputs": ["words"],
            "outputs": ["parts/*"],
            "shell": "for w in $(cat words); do echo $w > parts/$w; done",
        },
        "upper": {
            "for_each": "parts/{w}",
            "inputs": ["parts/{{ w }}"],
            "outputs": ["upper/{{ w }}"],
            "target": "other",
            "shell": "tr a-z A-Z < {{ inputs }} > {{ outputs }}",
        },
        "join": {
            "inputs": ["upper/*"],
            "outputs": ["all"],
            "temporary": ["all"],
            "shell": f"{gate}; cat upper/* > all",
        },
        "report": {"inputs": ["all"], "outputs": ["report"], "target": "other", "shell": "xargs < all > report"},
    }
    for name in ("split", "upper", "join", "report"):
        tasks[name]["shell"] += f"; echo {name} >> {ran}"
    publish = {"files": ["report"], "to": str(tmp_path / "results")}
    first = fleet.client.submit({"workflow": "w", "tasks": tasks, "publish": publish})
    try:
        wait_until_sync((tmp_path / "waiting").exists, timeout_s=200)
        fleet.lose_disk("jobs")
    finally:
        (tmp_path / "go").touch()
    fleet.start("jobs")
    first.result(timeout=200)
    assert (tmp_path / "results/report").read_text() == fleet.read(first.id, "report") == "A B C\n"
    assert ran.read_text().split().count("split") == 1
    fleet.client.download_file(first.id, "", tmp_path / "copy")
    assert {path.name for path in (tmp_path / "copy").iterdir()} == {"words", "parts", "upper", "report"}

    ran.write_text("")
    fleet.services.stop("other")
    fleet.start("replacement", WARRENER_TARGET_NAME="other")
    fleet.run(tasks, publish={"files": ["report"], "to": f"{fleet.bucket.url}/results/"})
    assert fleet.bucket.read("results/report") == b"A B C\n"
    assert not ran.read_text()

    tasks["report"]["shell"] += "; echo again >> report"
    assert fleet.read(fleet.run(tasks), "report") == "A B C\nagain\n"
    assert ran.read_text().split() == ["join", "report"]


def test_upload_continues_into_the_bucket_which_serves_ranges_and_is_cleaned(fleet: Fleet) -> None:
    data = os.urandom(12_000_000)
    digest = hashlib.sha256(data).hexdigest()
    upload = Upload.from_contents({"data": data})
    unused = Upload.from_contents({"data": data[::-1]})
    transport = httpx.HTTPTransport(uds=f"{fleet.services.state}/gateway.sock")
    with httpx.Client(transport=transport, base_url="http://localhost/api/v1", timeout=60) as http:
        path = f"/uploads/contents/{digest}"
        assert http.put(path, content=data[::-1]).json()["rejected"] == {digest: "does not match its digest"}
        http.put(path, content=data[:700], headers={"Content-Range": f"bytes 0-699/{len(data)}"})
        assert fleet.client.find_missing_uploads([digest]) == {digest: 700}
        fleet.client.upload(unused)
        fleet.client.upload(upload)
        assert [fleet.bucket.read(key) for key in fleet.bucket.list_keys() if key.endswith(digest)] == [data]
        assert not [*fleet.services.state.glob("contents/store/*/*/*")]

        run = fleet.run(
            {"a": {"inputs": ["data"], "outputs": ["out"], "shell": "tail -c +2 data > out"}}, code=upload.code
        )
        response = http.get(f"/runs/{run}/files/out", headers={"Range": "bytes=600-8999999"})
        assert (response.status_code, response.content) == (206, data[601:9_000_001])

    digests = [digest, unused.manifest.entries["data"].digest]

    def clean() -> list[str]:
        assert not fleet.client.clean().errors
        return [*fleet.client.find_missing_uploads(digests)]

    assert wait_until_sync(clean, timeout_s=30) == digests[1:]


def test_python_values_reach_other_workers_and_the_client(fleet: Fleet, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(FLOW)
    for _ in range(2):
        environment = fleet.open_terminal(tmp_path).environment
        subprocess.run([sys.executable, "flow.py"], cwd=tmp_path, env=environment, timeout=200, check=True)
    assert "cached" in fleet.call(tmp_path, "status", "last")


def test_undeclared_files_code_and_an_ssh_target(fleet: Fleet, sshd: SshServer, tmp_path: Path) -> None:
    target = f"ssh://127.0.0.1:{sshd.port}{tmp_path}/there"
    fleet.start(
        "hpc",
        WARRENER_TARGET_NAME="hpc",
        WARRENER_TARGET=target,
        WARRENER_TARGET_PYTHON=sys.executable,
        WARRENER_SSH=str(sshd.client),
    )
    tasks: dict[str, Any] = {
        "a": {"shell": "echo a > log; touch old; ln -s log link; head -c 1000000 /dev/zero > big"},
        "b": {"needs": ["a"], "target": "hpc", "shell": "echo b >> link; rm old"},
        "c": {"needs": ["b"], "target": "hpc", "inputs": ["big"], "outputs": ["two"], "shell": "cat big big > two"},
        "d": {"needs": ["c"], "target": "other", "shell": "test ! -e old; wc -c < two >> log"},
    }
    assert fleet.read(fleet.run(tasks), "log").split() == ["a", "b", "2000000"]
    fleet.services.stop("hpc")

    (tmp_path / "code").mkdir()
    (tmp_path / "code/tool.sh").write_text("echo tool")
    tasks = {
        "a": {"shell": "sh tool.sh > one", "outputs": ["one"]},
        "b": {"needs": ["a"], "target": "other", "shell": "sh tool.sh | cmp - one"},
    }
    (tmp_path / "w.yaml").write_text(json.dumps({"workflow": "code", "tasks": tasks}))
    fleet.call(tmp_path, "run", "w.yaml", "--dir", "code")
    assert "1 cached" in fleet.call(tmp_path, "run", "w.yaml", "--dir", "code", "--dry-run")


def test_checkpoint_outlives_the_disk_of_its_worker(fleet: Fleet, tmp_path: Path) -> None:
    script = f"""cd $WARRENER_CHECKPOINT
        [ $WARRENER_ATTEMPT = 1 ] && mkdir .deep && echo saved >.deep/state && ln -s .deep/state latest && exit 85
        touch {tmp_path}/resumed; until [ -e {tmp_path}/go ]; do sleep 0.2; done
        echo $WARRENER_ATTEMPT $WARRENER_RESUME $(cat latest) >$OLDPWD/out"""
    run = fleet.client.submit({"workflow": "w", "tasks": {"a": {"shell": script, "checkpoint": {"exit": 85}}}})
    try:
        wait_until_sync((tmp_path / "resumed").exists, timeout_s=200)
        fleet.lose_disk("jobs")
    finally:
        (tmp_path / "go").touch()
    fleet.start("jobs")
    run.result(timeout=200)
    assert fleet.read(run.id, "out") == "3 1 saved\n"


def test_job_worker_builds_its_own_copy_of_an_environment(fleet: Fleet) -> None:
    run = fleet.run({"a": {"pip": [], "shell": "python -c 'import sys; print(sys.prefix)' > prefix"}})
    assert "/disks/jobs/envs/" in fleet.read(run, "prefix")


def test_pods_exchange_files_with_other_workers_through_the_bucket(
    fleet: Fleet, kubernetes_namespace: Namespace, runner_image: str
) -> None:
    tasks = {
        "a": {"outputs": ["one"], "shell": "head -c 1000000 /dev/zero > one"},
        "b": {"target": "pods", "inputs": ["one"], "outputs": ["two"], "shell": "cat one one > two"},
        "c": {"target": "pods", "needs": ["b"], "shell": "cat one two > three; rm one"},
        "d": {"needs": ["c"], "shell": "test ! -e one; wc -c < three > size"},
    }
    with kubernetes_namespace.cluster.forward_to_host(fleet.bucket.server.port) as address:
        config = json.loads(build_config(kubernetes_namespace.kubeconfig, runner_image, None))
        config |= {"storage_endpoint": f"http://{address}", "share_credentials": True}
        fleet.start(
            "pods", WARRENER_TARGET_NAME="pods", WARRENER_TARGET="kubernetes", WARRENER_TARGET_CONFIG=json.dumps(config)
        )
        try:
            assert fleet.read(fleet.run(tasks), "size") == "3000000\n"
        finally:
            fleet.services.stop("pods")
    assert all(path.lstat().st_size < 10**6 for path in fleet.services.directory.glob("disks/pods/store/*/*/*"))
