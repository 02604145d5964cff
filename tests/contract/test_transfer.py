"""Runs the conformance suite against every built-in transfer, and tests how their files enter the run directory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contract.suites.transfers import (
    DATA,
    DIGEST,
    RUN,
    TransferTestLocation,
    TransferTestSuite,
    make_source,
    read_file,
)
from tests.support.mail_server import CertificateAuthority
from tests.support.servers.s3 import Bucket, SeaweedServer
from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_noisy_sshd, get_shared_sshd
from tests.support.transfers import fetch_file
from tests.support.web_server import FakeResponse, WebServer
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.files.transfers.base import TRANSFERS, DirectoryCapableTransfer, Transfer, WritableTransfer
from warrener.fs.site_layout import SiteLayout
from warrener_services.data_staging.transfers.file import DirectoryTransfer


def list_files(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


class BuiltInTransferSuite(TransferTestSuite):
    """The conformance suite, and tests of the guarantees that the service adds for every source."""

    async def test_fetch_leaves_only_complete_file(
        self, transfer: Transfer, server: TransferTestLocation, run_dir: Path
    ) -> None:
        to = run_dir / "in/deep/data.bin"
        await fetch_file(transfer, server.add("data.bin", b"old"), to)
        fetched = await fetch_file(transfer, server.add("data.bin", DATA), to, sha256=DIGEST)
        assert (fetched.path, fetched.size_bytes, fetched.sha256) == (str(to), len(DATA), DIGEST)
        assert to.read_bytes() == DATA
        assert list_files(run_dir) == [to]

    async def test_checksum_mismatch_names_both_digests_and_keeps_old_file(
        self, transfer: Transfer, server: TransferTestLocation, run_dir: Path
    ) -> None:
        to = run_dir / "data"
        to.write_bytes(b"old")
        with pytest.raises(TaskFailedError, match=f"{DIGEST}.*{'0' * 64}") as failed:
            await fetch_file(transfer, server.add("data", DATA), to, sha256="0" * 64)
        assert failed.value.cause is FailureCause.STAGE
        assert to.read_bytes() == b"old"
        assert list_files(run_dir) == [to]

    @pytest.mark.parametrize("to", ["../x", "in/../../x", "../../../../x"])
    async def test_destination_outside_run_directory_is_rejected(
        self, transfer: Transfer, server: TransferTestLocation, run_dir: Path, to: str
    ) -> None:
        with pytest.raises(TaskFailedError) as failed:
            await fetch_file(transfer, server.add("a", b"a"), run_dir / to)
        assert failed.value.cause is FailureCause.REJECTED

    async def test_symlink_in_destination_path_is_not_followed(
        self, transfer: Transfer, server: TransferTestLocation, run_dir: Path, tmp_path: Path
    ) -> None:
        outside = tmp_path / "outside"
        outside.mkdir()
        (run_dir / "link").symlink_to(outside)
        with pytest.raises(TaskFailedError, match="symbolic link") as failed:
            await fetch_file(transfer, server.add("a", b"a"), run_dir / "link/a")
        assert failed.value.cause is FailureCause.REJECTED
        assert list(outside.iterdir()) == []

    async def test_symlink_at_destination_is_replaced_not_followed(
        self, transfer: Transfer, server: TransferTestLocation, run_dir: Path, tmp_path: Path
    ) -> None:
        victim = tmp_path / "victim"
        victim.write_bytes(b"mine")
        (run_dir / "a").symlink_to(victim)
        await fetch_file(transfer, server.add("a", b"a"), run_dir / "a")
        assert victim.read_bytes() == b"mine"
        assert not (run_dir / "a").is_symlink()

    async def test_directory_at_destination_fails_with_clear_error(
        self, transfer: Transfer, server: TransferTestLocation, run_dir: Path
    ) -> None:
        (run_dir / "a").mkdir()
        with pytest.raises(TaskFailedError, match="directory") as failed:
            await fetch_file(transfer, server.add("a", b"a"), run_dir / "a")
        assert failed.value.cause is FailureCause.STAGE
        assert list_files(run_dir) == []

    async def test_full_disk_reports_bytes_needed_and_leaves_no_partial_file(
        self, transfer: Transfer, server: TransferTestLocation, small_disk: Path
    ) -> None:
        to = SiteLayout("tiny", small_disk).get_run_dir(RUN) / "big"
        with pytest.raises(TaskFailedError, match="the disk is full: 3000000 bytes are needed") as failed:
            await fetch_file(transfer, server.add("big", DATA * 10), to)
        assert failed.value.cause is FailureCause.STAGE
        assert list_files(small_disk) == []


async def assert_checksums_are_computed(transfer: DirectoryCapableTransfer, server: TransferTestLocation) -> None:
    server.put_file("data", DATA)
    assert list(await transfer.compute_checksums(server.get_url(""), ["missing", "data"])) == [None, DIGEST]


def make_directory_server(root: Path, prefix: str, **settings: object) -> TransferTestLocation:
    root.mkdir()
    return TransferTestLocation(
        lambda path: f"{prefix}{root}/{path}",
        lambda name, data: (root / name).write_bytes(data),
        settings,
        forbidden_url=f"{prefix}{root}-other/data",
    )


def make_web_server(web: WebServer, scheme: str) -> TransferTestLocation:
    return TransferTestLocation(
        lambda path: web.url(f"/{path}", scheme=scheme),
        lambda name, data: web.pages.update({f"/{name}": FakeResponse(data)}),
        {"stage_hosts": [f"127.0.0.1:{web.port}"]},
        forbidden_url=f"{scheme}://127.0.0.2:{web.port}/data",
    )


def make_ssh_server(sshd: SshServer, root: Path, scheme: str) -> TransferTestLocation:
    host = f"127.0.0.1:{sshd.port}"
    return make_directory_server(root, f"{scheme}://{host}", stage_sftp=[f"{host}{root}"], ssh=sshd.client)


class TestFile(BuiltInTransferSuite):
    @pytest.fixture
    def server(self, tmp_path: Path) -> TransferTestLocation:
        return make_directory_server(tmp_path / "data", "file:", stage_roots=[tmp_path / "data"])

    async def test_checksums_are_computed(
        self, directories: DirectoryCapableTransfer, server: TransferTestLocation
    ) -> None:
        await assert_checksums_are_computed(directories, server)


class TestHttp(BuiltInTransferSuite):
    @pytest.fixture
    def server(self) -> Iterator[TransferTestLocation]:
        with WebServer().serve() as web:
            yield make_web_server(web, "http")


class TestHttps(BuiltInTransferSuite):
    @pytest.fixture
    def server(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TransferTestLocation]:
        authority = CertificateAuthority(tmp_path)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
        with WebServer(authority.make_server_context("127.0.0.1")).serve() as web:
            yield make_web_server(web, "https")


@pytest.mark.ssh
class TestSftp(BuiltInTransferSuite):
    @pytest.fixture
    def server(self, tmp_path: Path) -> TransferTestLocation:
        return make_ssh_server(get_shared_sshd(), tmp_path / "data", "sftp")

    async def test_checksums_are_computed(
        self, directories: DirectoryCapableTransfer, server: TransferTestLocation
    ) -> None:
        await assert_checksums_are_computed(directories, server)


@pytest.mark.ssh
class TestScp(BuiltInTransferSuite):
    @pytest.fixture
    def server(self, tmp_path: Path) -> TransferTestLocation:
        return make_ssh_server(get_noisy_sshd("old", with_sftp=False), tmp_path / "data", "scp")


def make_bucket_server(bucket: Bucket) -> TransferTestLocation:
    return TransferTestLocation(
        lambda path: f"{bucket.url}/data/{path}",
        lambda name, data: bucket.write(f"data/{name}", data),
        {"stage_roots": f"{bucket.url}/data"},
        forbidden_url=f"{bucket.url}/data-other/data",
    )


class TestMinio(BuiltInTransferSuite):
    @pytest.fixture
    def server(self, bucket: Bucket) -> TransferTestLocation:
        return make_bucket_server(bucket)


@pytest.fixture(scope="class")
def seaweedfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeaweedServer]:
    server = SeaweedServer(tmp_path_factory.mktemp("seaweedfs"))
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.mark.s3
class TestSeaweedFS(TransferTestSuite):
    @pytest.fixture
    def server(self, seaweedfs: SeaweedServer, monkeypatch: pytest.MonkeyPatch) -> TransferTestLocation:
        for name, value in seaweedfs.env.items():
            monkeypatch.setenv(name, value)
        return make_bucket_server(seaweedfs.create_bucket())

    async def test_multipart_upload(self, writer: WritableTransfer, server: TransferTestLocation) -> None:
        await writer.store(make_source(DATA * 60), server.get_url("large"))
        assert await read_file(writer, server.get_url("large")) == DATA * 60


class TestRunDirectory(TransferTestSuite):
    @pytest.fixture
    def server(self, run_dir: Path) -> TransferTestLocation:
        return TransferTestLocation(str, lambda name, data: (run_dir / name).write_bytes(data), forbidden_url="../data")

    @pytest.fixture
    def transfer(self, run_files: DirectoryTransfer) -> DirectoryTransfer:
        return run_files

    async def test_checksums_are_computed(
        self, directories: DirectoryCapableTransfer, server: TransferTestLocation
    ) -> None:
        await assert_checksums_are_computed(directories, server)


@pytest.mark.slow
def test_built_in_transfers_have_documented_capabilities() -> None:
    classes = {scheme: TRANSFERS.load(scheme) for scheme in TRANSFERS.list_names()}
    assert list(classes) == ["file", "http", "https", "s3", "scp", "sftp"]
    assert [scheme for scheme in classes if issubclass(classes[scheme], WritableTransfer)] == [
        "file",
        "s3",
        "scp",
        "sftp",
    ]
    assert [scheme for scheme in classes if issubclass(classes[scheme], DirectoryCapableTransfer)] == [
        "file",
        "s3",
        "sftp",
    ]
