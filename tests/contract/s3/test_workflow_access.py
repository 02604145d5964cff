"""What workflows can reach in a bucket, and how jobs get their objects."""

from __future__ import annotations

import posixpath
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.contract.suites.transfers import DATA, RUN, make_source, read_file
from tests.support.transfers import open_transfers
from warrener.config.settings import SiteSettings
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.shell_and_paths import get_input_path
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import Dispatch
from warrener.worker.executor import AssignedAttempt
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_plugins.s3.client import S3Client, S3Error, S3Object, split_url
from warrener_plugins.s3.transfer import S3Transfer
from warrener_services.job_submission.inputs.url_inputs import UrlInputFetcher


@pytest.fixture
def site(tmp_path):
    return SiteLayout("local", tmp_path)


@given(st.lists(st.sampled_from(["", ".", "..", "a", "..a", "%2e%2e"]), min_size=1).map("/".join))
def test_valid_key_is_a_normalized_path_inside_its_bucket(key):
    with suppress(ValueError):
        split_url(url := f"s3://bucket/{key}")
        assert posixpath.normpath(get_input_path(url)) == f"s3/bucket/{key}".removesuffix("/")


def test_stage_roots_mix_directories_and_buckets():
    settings = SiteSettings(stage_roots="/data:s3://one/a/:ro:s3://two:ro:/ref")
    assert settings.stage_roots == (Path("/data"), "s3://one/a", "ro:s3://two", Path("ro:/ref"))


@pytest.mark.parametrize(
    ("roots", "key"),
    [("", "a"), *(("{}/a", key) for key in ("", "ab", "a*/x", "a/../b", "a/..\\b", "a/own", "a/own/x", "a//own/x"))],
)
async def test_no_operation_leaves_the_roots_or_enters_the_storage(site, roots, key):
    async with open_transfers(site, stage_roots=roots.format("s3://data"), storage="s3://data/a/own") as transfers:
        s3 = transfers.load("s3")
        for operation in (
            *(s3.stat, s3.match, s3.list_files, s3.build_manifest, s3.has_directory),
            lambda url: s3.compute_checksums(url, [""]),
            lambda url: s3.delete([url]),
            lambda url: read_file(s3, url),
            lambda url: s3.store(make_source(b""), url),
        ):
            with pytest.raises(TaskFailedError) as failed:
                await operation(f"s3://data/{key}")
            assert failed.value.cause is FailureCause.REJECTED


async def test_read_only_root_is_listed_without_storage_and_directory_markers(site, bucket):
    for key in ("a/", "a/empty", "b/", "own/x"):
        bucket.write(key, b"")
    async with open_transfers(site, stage_roots=f"ro:{bucket.url}", storage=f"{bucket.url}/own") as transfers:
        s3 = transfers.load("s3")
        for pattern in ("", "/", "/*", "/*/*", "/a/empty"):
            assert [file.path for file in await s3.list_files(bucket.url + pattern)] == [f"{bucket.url}/a/empty"]
        with pytest.raises(TaskFailedError, match=r"may write \(none\)"):
            await s3.store(make_source(b""), f"{bucket.url}/new")
        with pytest.raises(TaskFailedError, match="no such directory"):
            await s3.build_manifest(f"{bucket.url}/typo/")


@pytest.mark.parametrize("key", ["../x", "/etc/x", "b//x", "./x", "line\nbreak", "a/x"])
async def test_key_that_cannot_be_a_path_fails_the_listing(key):
    class HostileClient(S3Client):
        """AWS accepts these keys, but MinIO does not."""

        async def list_objects(self, prefix, *, recursive=True):
            for name in ("a", key):
                yield S3Object(prefix + name, 1, 0, "")

    with pytest.raises(TaskFailedError, match="rename"):
        await S3Transfer(HostileClient(), None).build_manifest("s3://data/set/")


def assign(site, *retried_causes):
    dispatch = Dispatch(
        run=RUN, n=0, attempt=1, task_name="job", workflow="w", task_kind="job", body={}, retried_causes=retried_causes
    )
    return AssignedAttempt(dispatch, site, "", "b", None, print)


@pytest.mark.parametrize(("retried_causes", "second_start"), [(["stage"], 1000), ([], 0)])
async def test_next_attempt_resumes_an_input(site, bucket, monkeypatch, retried_causes, second_start):
    async def read_one_part_at_first(client, source, start):
        starts.append(start)
        async with aclosing(read(client, source, start)) as chunks:
            async for chunk in chunks:
                yield chunk
                if len(starts) == 1:
                    raise S3Error("the line was cut")

    starts = []
    read = S3Client.read
    monkeypatch.setattr(S3Client, "read", read_one_part_at_first)
    monkeypatch.setattr("warrener_plugins.s3.client.PART_BYTES", 1000)
    bucket.write("a", DATA[:5000])
    spec = JobSpec(argv=["true"], inputs=[f"{bucket.url}/a"])
    store = open_store(site, "default")
    async with UrlInputFetcher(SiteSettings(stage_roots=bucket.url)) as fetcher:
        with pytest.raises(S3Error, match="the line was cut"):
            await fetcher.download(spec, store, print, assign(site, *retried_causes))
        entries = await fetcher.download(spec, store, print, assign(site))
    assert store.read(entries[0].key) == DATA[:5000]
    assert starts == [0, second_start]
    assert list(store.incoming_dir.iterdir()) == []


async def test_jobs_share_a_download_until_it_or_its_object_changes(site, bucket):
    spec, old, new = JobSpec(argv=["true"], inputs=[f"{bucket.url}/a"]), b"o" * 2**20, b"n" * 2**20
    async with UrlInputFetcher(SiteSettings(stage_roots=bucket.url)) as fetcher:

        async def fetch():
            entries = await fetcher.download(spec, store, lambda _: None, assign(site))
            return store.get_path(entries[0].key)

        store = open_store(site, "default")
        with pytest.raises(TaskFailedError, match=f"the job's input {bucket.url}/a does not exist"):
            await fetch()
        bucket.write("a", old)
        first = (await fetch()).stat()
        assert (await fetch()).stat().st_ctime_ns == first.st_ctime_ns
        (stored := await fetch()).chmod(0o600)
        stored.write_bytes(new)
        assert (await fetch()).read_bytes() == old
        bucket.write("a", new)
        assert (await fetch()).read_bytes() == new


async def test_inputs_wait_for_the_server(site, bucket, monkeypatch):
    def report_wait(reason):
        reasons.append(reason)
        monkeypatch.setenv("AWS_ENDPOINT_URL", bucket.server.url)

    reasons, spec = [], JobSpec(argv=["true"], inputs=[f"{bucket.url}/a"])
    bucket.write("a", b"a")
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    monkeypatch.setattr("warrener_plugins.s3.transfer.S3Client", partial(S3Client, retry_delays_s=()))
    async with UrlInputFetcher(SiteSettings(stage_roots=bucket.url)) as fetcher:
        assert await fetcher.download(spec, open_store(site, "default"), report_wait, assign(site))
    assert "is unavailable" in reasons[0]
    assert not reasons[-1]
