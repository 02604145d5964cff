"""Both sides of a Pod's file transfers against MinIO, with damaged objects, hostile reports and worker restarts."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import pytest

from tests.support.servers.s3 import ACCESS_KEY, SECRET_KEY, Bucket
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import JobFile
from warrener.fs.remote_links import RemoteLink
from warrener.targets.base import Job, JobHandle
from warrener_plugins.kubernetes import file_store
from warrener_plugins.kubernetes.config import KubernetesConfig
from warrener_plugins.kubernetes.file_store import StagingTarget, parse_output_manifest
from warrener_plugins.kubernetes.pod_staging import stage_in, stage_out

REF = AttemptRef(RunId("run"), 1, 1)
INPUT = JobFile("data/input", "file", 0o750, 4, hashlib.sha256(b"data").hexdigest())


class Rig:
    """A worker's target, with a thread of this process in place of the Pod."""

    def __init__(self, bucket: Bucket, directory: Path) -> None:
        self.bucket, self.directory, self.job_dir = bucket, directory, directory / REF.file_name / "files"
        self.staging: dict[str, Any] = {}
        self.target = self._create_target(share_credentials=True)

    def _create_target(self, **config: Any) -> StagingTarget:
        return StagingTarget(
            cast("Any", self), KubernetesConfig(**config), storage=self.bucket.url, owner="me", work_dir=self.directory
        )

    async def restart_worker(self, **config: Any) -> None:
        await self.target.close()
        self.target = self._create_target(**config)

    async def start(self, ref: AttemptRef, _job: Job, *, metadata: str, staging: Any) -> JobHandle:
        self.staging = json.loads(json.dumps(staging))
        return JobHandle(ref, metadata)

    async def list_jobs(self) -> list[JobHandle]:
        return [JobHandle(REF, "")] if self.staging else []

    async def upload(self) -> None:
        (self.directory / "source").write_bytes(b"data")
        assert await self.target.fill_from_cache(self.job_dir, [INPUT]) == {INPUT.sha256}
        with (self.directory / "source").open() as source:
            await self.target.upload(self.job_dir, INPUT, source.fileno(), lambda _: None)
        assert not await self.target.fill_from_cache(self.job_dir, [INPUT])

    async def submit(self) -> None:
        await self.target.start(REF, Job(["true"], self.job_dir, outputs=["out"]), metadata="")

    async def start_pod(self) -> None:
        await self.submit()
        await asyncio.to_thread(stage_in, self.staging)

    async def download(self, file: JobFile) -> bytes:
        return b"".join([chunk async for chunk in self.target.download(self.job_dir, file)])


@pytest.fixture
async def rig(bucket: Bucket, tmp_path: Path) -> AsyncIterator[Rig]:
    rig = Rig(bucket, tmp_path)
    await rig.upload()
    await rig.submit()
    yield rig
    await rig.target.close()


async def test_files_survive_worker_restarts_and_collections(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_store, "_ABANDONED_AFTER_S", -10)
    await rig.restart_worker(share_credentials=True)
    await rig.target.release_files([])
    await rig.start_pod()
    assert (rig.job_dir / INPUT.name).stat().st_mode & 0o777 == INPUT.mode
    (rig.job_dir / "out").write_bytes(b"result")
    await asyncio.to_thread(stage_out, rig.staging, succeeded=True)
    await rig.restart_worker()
    await rig.target.release_files([])
    (output,) = await rig.target.list_outputs(rig.job_dir, ["out"])
    link = RemoteLink("store", output.sha256, "run-token", output.size_bytes, output.mode)
    assert not await rig.target.keep_files([(link, "")], copy=False)

    rig.staging = {}  # The worker is killed after it has deleted the Job.
    await rig.restart_worker()
    await rig.target.release_files([])
    assert await rig.download(output) == b"result"
    await rig.target.release_files([link])
    assert rig.bucket.list_keys() == []


@pytest.mark.parametrize("reader", ["pod", "worker"])
async def test_forged_blob_is_never_used_and_is_uploaded_again(rig: Rig, reader: str) -> None:
    rig.bucket.server.api.put_object(
        Bucket=rig.bucket.name, Key=f"blobs/{INPUT.sha256}", Body=b"evil", Metadata={"warrener-sha256": INPUT.sha256}
    )
    with pytest.raises(OSError, match="damaged in the bucket"):
        await (rig.start_pod() if reader == "pod" else rig.download(INPUT))
    await rig.restart_worker()
    await rig.upload()
    assert await rig.download(INPUT) == b"data"


async def test_unusable_output_is_the_jobs_own_failure(rig: Rig) -> None:
    await rig.start_pod()
    os.mkfifo(rig.job_dir / "out")
    await asyncio.to_thread(stage_out, rig.staging, succeeded=True)
    with pytest.raises(TaskFailedError, match="out is a pipe"):
        await rig.target.list_outputs(rig.job_dir, ["out"])


async def test_download_waits_for_the_server(rig: Rig) -> None:
    reported = asyncio.Event()
    rig.target.on_outage = lambda _: reported.set()
    rig.bucket.server.stop()
    download = asyncio.create_task(rig.download(INPUT))
    try:
        await reported.wait()
    finally:
        await asyncio.to_thread(rig.bucket.server.start)
    assert await download == b"data"


async def test_wrong_keys_in_the_named_secret_reject_the_job(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    await rig.restart_worker(storage_secret="keys", share_credentials=True)
    monkeypatch.setenv("WARRENER_STORAGE_AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("WARRENER_STORAGE_AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(TaskFailedError, match=r"SignatureDoesNotMatch.*storage_secret") as caught:
        await rig.start_pod()
    assert caught.value.cause is FailureCause.REJECTED


async def test_missing_pod_settings_are_explained(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    await rig.restart_worker()
    assert "Pods cannot reach" in (await rig.target.check()).message
    await rig.submit()
    for name in rig.bucket.server.env:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1")
    with pytest.raises(TaskFailedError, match=r"no keys and no workload identity.*storage_secret") as caught:
        await asyncio.to_thread(stage_in, rig.staging)
    assert caught.value.cause is FailureCause.REJECTED


async def test_pods_use_their_workload_identity_by_default(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    await rig.restart_worker()
    await rig.submit()
    assert SECRET_KEY not in json.dumps(rig.staging)
    sts = rig.bucket.server.create_api_client("sts")
    keys = sts.assume_role(RoleArn="arn:aws:iam::1:role/pods", RoleSessionName="pod")["Credentials"]
    sts.close()

    async def answer_like_eks(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        body = json.dumps(keys | {"Token": keys["SessionToken"], "Expiration": keys["Expiration"].isoformat()})
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n{body}".encode())
        writer.close()

    async with await asyncio.start_server(answer_like_eks, "127.0.0.1") as agent:
        for name in rig.bucket.server.env:
            monkeypatch.delenv(name)
        monkeypatch.setenv(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI", f"http://127.0.0.1:{agent.sockets[0].getsockname()[1]}"
        )
        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(rig.directory / "source"))
        await asyncio.to_thread(stage_in, rig.staging)
    assert (rig.job_dir / INPUT.name).read_bytes() == b"data"


@pytest.mark.parametrize(
    "report",
    [
        [],
        *({"files": {"files": [INPUT._replace(name=name)]}} for name in ("../a", "/a", "a//b", "./a", "", "\ud800")),
        {"files": {"files": [INPUT._replace(sha256="../attempts/other")]}},
        {"files": {"files": [INPUT._replace(size_bytes=-1)]}},
        {"files": {"files": [["a", "device"]]}},
        {"written": [INPUT._replace(name="/etc/passwd")]},
        {"run_versions": {"../a": "directory"}},
        {"run_versions": {"a": "link \0"}},
    ],
)
def test_malformed_reports_are_refused(report: object) -> None:
    assert not parse_output_manifest(json.dumps({"files": {"files": [INPUT]}}).encode()).error
    assert "malformed" in parse_output_manifest(json.dumps(report).encode()).error


async def test_adopted_job_reports_its_run_directory_without_another_start(rig: Rig) -> None:
    run_dir = rig.job_dir.with_name("run")
    await rig.target.start(REF, Job(["true"], run_dir, deletions_file="deletions"), metadata="")
    await asyncio.to_thread(stage_in, rig.staging)
    (run_dir / "new").mkdir(parents=True)
    await asyncio.to_thread(stage_out, rig.staging, succeeded=True)
    await rig.restart_worker()
    await rig.target.list_jobs()
    assert "new" in await rig.target.list_run_files(run_dir, is_complete=True)
