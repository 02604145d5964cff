"""Both sides of a Pod's file transfers against MinIO, with damaged objects, hostile reports and worker restarts."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.contract.suites.stores import write_contents
from tests.support.servers.s3 import ACCESS_KEY, SECRET_KEY, Bucket
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.manifest import Entry
from warrener.files.workspace import CollectedOutputs, WorkspacePlan, get_job_dir
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, RunId
from warrener.targets.base import Job
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.job_host import PodHost, check_storage, parse_report
from warrener_plugins.kubernetes.pod_files import PodFilesReport, stage_in, stage_out
from warrener_plugins.s3.storage import S3Storage

LARGE_BYTES = 1024 * 1024
REF = AttemptRef(RunId("run"), 1, 1)
INPUT = Entry("data/input", "file", 0o750, 10**18, 4, hashlib.sha256(b"data").hexdigest())
PLAN = WorkspacePlan([INPUT._replace(source="/home/user/input")], ["out"], context="cache key")


class Rig:
    """A worker's host, with a thread of this process in place of the Pod."""

    def __init__(self, storage: S3Storage, directory: Path) -> None:
        self.storage, self.directory, self.report_key = storage, directory, ""
        self.restart_worker(share_credentials=True)
        self.job_dir = get_job_dir(self.host.site, REF, ())

    def restart_worker(self, **config: Any) -> None:
        self.host = PodHost(
            self.storage,
            KubernetesConfig(**config),
            site=SiteLayout("local", self.directory / "pod"),
            worker_site=SiteLayout("local", self.directory / "worker"),
            get_report_key=lambda _: self.report_key,
        )

    async def upload(self, content: bytes) -> str:
        await self.host.get_store("lab").put(files := write_contents(self.directory, content), lambda _: None)
        return next(iter(files))

    async def get_staging(self) -> dict[str, Any]:
        return dict(json.loads(json.dumps(await self.host.get_staging_config(REF, Job(["true"], self.job_dir)))))

    async def start_pod(self) -> None:
        await asyncio.to_thread(stage_in, await self.get_staging())

    async def end_pod(self, *, succeeded: bool = True, failed: bool = False) -> None:
        staging = await self.get_staging()
        self.report_key = await asyncio.to_thread(
            stage_out, staging, may_have_succeeded=succeeded, may_have_failed=failed
        )

    async def forge_report(self, outputs: CollectedOutputs) -> None:
        report = PodFilesReport((await self.get_staging())["plan"], outputs)
        self.report_key = await self.upload(json.dumps(report).encode())


@pytest.fixture
async def rig(bucket: Bucket, tmp_path: Path) -> AsyncIterator[Rig]:
    async with S3Storage(bucket.url) as storage:
        rig = Rig(storage, tmp_path)
        assert await rig.host.fill(REF, "lab", PLAN) == {await rig.upload(b"data")}
        assert await rig.host.fill(REF, "lab", PLAN) == set()
        yield rig


async def test_outputs_reach_a_restarted_worker_and_only_contents_stay(rig: Rig, bucket: Bucket) -> None:
    await rig.start_pod()
    stats = (rig.job_dir / INPUT.path).stat()
    assert (stats.st_mode & 0o777, stats.st_mtime_ns) == (0o750, 10**18)
    (rig.job_dir / "out").write_bytes(b"result")
    await rig.end_pod()
    rig.restart_worker()
    collected = await rig.host.collect(REF, "lab")
    assert ([entry.path for entry in collected.entries], collected.context) == (["out"], "cache key")
    await rig.host.remove(REF)
    assert sorted(map(bucket.read, bucket.list_keys())) == [b"data", b"result"]
    assert [*(rig.directory / "worker/work").iterdir()] == []


async def test_large_input_takes_its_disk_space_once(rig: Rig) -> None:
    large = INPUT._replace(size_bytes=LARGE_BYTES, digest=await rig.upload(b"x" * LARGE_BYTES))
    assert await rig.host.fill(REF, "lab", WorkspacePlan([large])) == set()
    await rig.start_pod()
    files = [path.stat() for path in (rig.directory / "pod").rglob("*")]
    assert len({stats.st_ino for stats in files if stats.st_size == LARGE_BYTES}) == 1


async def test_forged_input_stops_the_pod_and_is_sent_again(rig: Rig, bucket: Bucket) -> None:
    bucket.write(f"store/lab/{INPUT.key}", b"evil")
    with pytest.raises(OSError, match="data/input was deleted or damaged in the bucket"):
        await rig.start_pod()
    assert await rig.host.fill(REF, "lab", PLAN) == {INPUT.key}


async def test_forged_plan_stops_the_pod(rig: Rig, bucket: Bucket) -> None:
    bucket.write(f"store/lab/{(await rig.get_staging())['plan']}", json.dumps(WorkspacePlan()).encode())
    with pytest.raises(OSError, match="the list of its inputs was deleted or damaged"):
        await rig.start_pod()


async def test_attempt_whose_plan_the_worker_has_lost_gets_no_pod(rig: Rig) -> None:
    await rig.host.remove(REF)
    with pytest.raises(TaskFailedError) as caught:
        await rig.get_staging()
    assert caught.value.cause is FailureCause.LOST


async def test_unusable_output_is_the_jobs_own_failure(rig: Rig) -> None:
    await rig.start_pod()
    os.mkfifo(rig.job_dir / "out")
    await rig.end_pod()
    with pytest.raises(TaskFailedError, match="out is a pipe") as caught:
        await rig.host.collect(REF, "lab")
    assert caught.value.cause is FailureCause.ERROR


@pytest.mark.parametrize("has_after", [False, True])
async def test_files_of_a_failed_job_are_kept_on_the_worker(rig: Rig, *, has_after: bool) -> None:
    await rig.start_pod()
    (rig.job_dir / "out").write_text("half")
    (rig.job_dir / "data/errors.log").write_text("no such sample\n")
    await rig.end_pod(succeeded=has_after, failed=True)
    failed = await rig.host.keep_failed(REF, "lab", ["data/errors.log"])
    await rig.host.remove(REF)
    assert (failed.written, failed.tails) == (["data/errors.log", "out"], {"data/errors.log": "no such sample\n"})
    assert Path(failed.directory) == rig.directory / "worker/failed/run/1"
    assert Path(failed.directory, "out").read_text() == "half"


async def test_pod_cannot_choose_its_cache_key_or_claim_the_users_files(rig: Rig) -> None:
    entry = INPUT._replace(is_in_project=True, source="/etc/shadow")
    await rig.forge_report(CollectedOutputs([entry], changed=["/etc/passwd"], context="another key"))
    assert await rig.host.collect(REF, "lab") == CollectedOutputs([INPUT], [], 0, (), "cache key")


async def test_output_that_is_not_in_the_bucket_loses_the_attempt(rig: Rig) -> None:
    await rig.forge_report(CollectedOutputs([INPUT._replace(digest="0" * 64)]))
    with pytest.raises(TaskFailedError, match="data/input was deleted from the bucket") as caught:
        await rig.host.collect(REF, "lab")
    assert caught.value.cause is FailureCause.LOST


@pytest.mark.parametrize(
    "report",
    [
        [],
        PodFilesReport("another plan"),
        *(PodFilesReport("plan", kept=[INPUT._replace(path=name)]) for name in ("../a", "/a", "a//b", "", "\ud800")),
        PodFilesReport("plan", CollectedOutputs([INPUT._replace(digest="../other/key")])),
        PodFilesReport("plan", CollectedOutputs([INPUT._replace(size_bytes=-1)])),
        PodFilesReport("plan", CollectedOutputs([Entry("a", "link", target="../b")])),
        PodFilesReport("plan", CollectedOutputs([Entry("a", "link", target="b\0")])),
        PodFilesReport("plan", error=["missing", "recreate the upstream tasks"]),
        PodFilesReport("plan", error=["error"]),
        ["plan", [[], [], float("inf"), [], ""]],
        ["plan", {}],
    ],
)
def test_malformed_reports_are_refused(report: object) -> None:
    valid = PodFilesReport("plan", CollectedOutputs([INPUT]), ["error", "text"], [INPUT])
    assert parse_report(json.dumps(valid).encode(), "plan").kept == [INPUT]
    with pytest.raises(OSError, match=r"malformed|leads outside"):
        parse_report(json.dumps(report).encode(), "plan")


async def test_wrong_keys_in_the_named_secret_reject_the_job(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.restart_worker(storage_secret="keys", share_credentials=True)
    monkeypatch.setenv("WARRENER_STORAGE_AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("WARRENER_STORAGE_AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(TaskFailedError, match=r"SignatureDoesNotMatch.*storage_secret") as caught:
        await rig.start_pod()
    assert caught.value.cause is FailureCause.REJECTED


async def test_missing_pod_settings_are_explained(rig: Rig, bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.restart_worker()
    assert "Pods cannot reach" in (await check_storage(rig.storage, KubernetesConfig())).message
    staging = await rig.get_staging()
    for name in bucket.server.env:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1")
    with pytest.raises(TaskFailedError, match=r"no keys and no workload identity.*storage_secret") as caught:
        await asyncio.to_thread(stage_in, staging)
    assert caught.value.cause is FailureCause.REJECTED


async def test_pods_use_their_workload_identity_by_default(
    rig: Rig, bucket: Bucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.restart_worker()
    staging = await rig.get_staging()
    assert SECRET_KEY not in json.dumps(staging)
    sts = bucket.server.create_api_client("sts")
    keys = sts.assume_role(RoleArn="arn:aws:iam::1:role/pods", RoleSessionName="pod")["Credentials"]
    sts.close()

    async def answer_like_eks(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        body = json.dumps(keys | {"Token": keys["SessionToken"], "Expiration": keys["Expiration"].isoformat()})
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n{body}".encode())
        writer.close()

    async with await asyncio.start_server(answer_like_eks, "127.0.0.1") as agent:
        for name in bucket.server.env:
            monkeypatch.delenv(name)
        monkeypatch.setenv(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI", f"http://127.0.0.1:{agent.sockets[0].getsockname()[1]}"
        )
        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(rig.directory / INPUT.key))
        await asyncio.to_thread(stage_in, staging)
    assert (rig.job_dir / INPUT.path).read_bytes() == b"data"


async def test_values_of_an_exception_are_uploaded(rig: Rig) -> None:
    await rig.start_pod()
    (directory := rig.job_dir.parent / "results/failure/.values/digest").mkdir(parents=True)
    (directory / "value").write_text("large")
    await rig.end_pod(succeeded=False, failed=True)
    failed = await rig.host.keep_failed(REF, "lab", [])
    (entry,) = (entry for entry in failed.values if entry.kind == "file")
    assert entry.path == ".values/digest/value"
    assert not await rig.host.get_store("lab").find_missing([entry.key])
