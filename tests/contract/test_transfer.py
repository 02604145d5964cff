"""Contract tests that the `Transfer` of every supported URL scheme must pass."""

from __future__ import annotations

import hashlib
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from tests.support.mail_server import CertificateAuthority
from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_noisy_sshd, get_shared_sshd
from tests.support.web_server import FakeResponse, WebServer
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId
from warrener.fs.site import SiteLayout
from warrener.ssh.connections import SshConnectionPool
from warrener.transfers.base import DirectoryStore, SourceFile, Transfer
from warrener.transfers.local import RunFileStore
from warrener.workflow.spec.kinds import STAGE_SCHEMES
from warrener_services.data_staging.transfers.registry import open_transfers

DATA = os.urandom(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
RUN = RunId("0123456789abcdef")


@dataclass(frozen=True)
class Server:
    """A file server for one URL scheme.

    `hold` adds a file to the server, and `allowed` holds the `open_transfers` arguments that permit access to it.
    """

    url: Callable[[str], str]
    hold: Callable[[str, bytes], object]
    allowed: dict[str, Any]


@contextmanager
def files(directory: Path) -> Iterator[Server]:
    root = directory / "elsewhere"
    root.mkdir()
    yield Server(
        lambda name: f"file:{root}/{name}", lambda name, data: (root / name).write_bytes(data), {"roots": [root]}
    )


@contextmanager
def http(_directory: Path) -> Iterator[Server]:
    with WebServer().serve() as web:
        yield pages_of(web, "http")


@contextmanager
def https(directory: Path) -> Iterator[Server]:
    authority = CertificateAuthority(directory)
    with pytest.MonkeyPatch.context() as patch, WebServer(authority.make_server_context("127.0.0.1")).serve() as web:
        patch.setenv("SSL_CERT_FILE", str(authority.file))
        yield pages_of(web, "https")


def pages_of(web: WebServer, scheme: str) -> Server:
    return Server(
        lambda name: web.url(f"/{name}", scheme=scheme),
        lambda name, data: web.pages.update({f"/{name}": FakeResponse(data)}),
        {"hosts": [f"127.0.0.1:{web.port}"]},
    )


@contextmanager
def sftp(directory: Path) -> Iterator[Server]:
    yield make_ssh_server(get_shared_sshd(), directory / "there", "sftp")


@contextmanager
def scp(directory: Path) -> Iterator[Server]:
    yield make_ssh_server(get_noisy_sshd("old", with_sftp=False), directory / "there", "scp")


def make_ssh_server(server: SshServer, root: Path, scheme: str) -> Server:
    root.mkdir()
    host = f"127.0.0.1:{server.port}"
    return Server(
        lambda name: f"{scheme}://{host}{root}/{name}", lambda name, data: (root / name).write_bytes(data),
        {"sftp": [f"{host}{root}"], "ssh": SshConnectionPool(server.client)},
    )  # fmt: skip


SERVERS = {"file": files, "http": http, "https": https, "sftp": sftp, "scp": scp}
"""The test server for each scheme. Add an entry here when you add a scheme."""


@dataclass(frozen=True)
class TransferTestbed:
    """The transfer for one scheme, the server that it fetches from, and the run directory that it writes to."""

    scheme: str
    server: Server
    transfer: Transfer
    run: Path

    def holds(self, name: str, data: bytes) -> str:
        self.server.hold(name, data)
        return self.url(name)

    def url(self, name: str) -> str:
        return self.server.url(name)


def transfer_of(scheme: str, server: Server, site: SiteLayout) -> Transfer:
    return open_transfers(site, **server.allowed)[scheme]


@asynccontextmanager
async def place_of(scheme: str, directory: Path) -> AsyncIterator[TransferTestbed]:
    site = SiteLayout("here", directory / "site")
    with SERVERS[scheme](directory) as server:
        async with transfer_of(scheme, server, site) as transfer:
            yield TransferTestbed(scheme, server, transfer, site.get_run_dir(RUN))


SCHEME_PARAMS = [pytest.param(one, marks=pytest.mark.ssh if one in ("sftp", "scp") else ()) for one in STAGE_SCHEMES]


@pytest.fixture(params=SCHEME_PARAMS)
async def testbed(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[TransferTestbed]:
    async with place_of(request.param, tmp_path) as made:
        yield made


def test_workflow_schemes_match_available_transfers(tmp_path: Path) -> None:
    assert open_transfers(SiteLayout("here", tmp_path)).keys() == STAGE_SCHEMES.keys()


def files_below(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


async def test_fetch_writes_file_and_returns_size_and_checksum(testbed: TransferTestbed) -> None:
    to = testbed.run / "in/deep/data.bin"
    there = await testbed.transfer.fetch(testbed.holds("data.bin", DATA), to, sha256=DIGEST)
    assert to.read_bytes() == DATA
    assert (there.path, there.size_bytes, there.sha256) == (str(to), len(DATA), DIGEST)
    assert files_below(testbed.run) == [to]


async def test_empty_file_is_fetched(testbed: TransferTestbed) -> None:
    there = await testbed.transfer.fetch(testbed.holds("nil", b""), testbed.run / "nil", sha256=None)
    assert there.size_bytes == 0
    assert (testbed.run / "nil").read_bytes() == b""


async def test_repeated_fetch_replaces_file(testbed: TransferTestbed) -> None:
    to = testbed.run / "data"
    await testbed.transfer.fetch(testbed.holds("data", b"old"), to, sha256=None)
    await testbed.transfer.fetch(testbed.holds("data", b"new"), to, sha256=None)
    assert to.read_bytes() == b"new"


async def test_checksum_mismatch_names_both_digests_and_keeps_old_file(testbed: TransferTestbed) -> None:
    to = testbed.run / "data"
    to.parent.mkdir(parents=True)
    to.write_bytes(b"old")
    with pytest.raises(TaskFailedError) as failed:
        await testbed.transfer.fetch(testbed.holds("data", DATA), to, sha256="0" * 64)
    assert failed.value.cause is FailureCause.STAGE
    assert DIGEST in str(failed.value)
    assert "0" * 64 in str(failed.value)
    assert to.read_bytes() == b"old"
    assert files_below(testbed.run) == [to]


async def test_error_names_missing_source(testbed: TransferTestbed) -> None:
    with pytest.raises(TaskFailedError, match="nowhere") as failed:
        await testbed.transfer.fetch(testbed.url("nowhere"), testbed.run / "x", sha256=None)
    assert failed.value.cause is FailureCause.STAGE
    assert files_below(testbed.run) == []


@pytest.mark.parametrize("to", ["../x", "in/../../x", "../../../../x"])
async def test_destination_outside_run_directory_is_rejected(testbed: TransferTestbed, to: str) -> None:
    with pytest.raises(TaskFailedError) as failed:
        await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / to, sha256=None)
    assert failed.value.cause is FailureCause.REJECTED


async def test_symlink_in_destination_path_is_not_followed(testbed: TransferTestbed, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    testbed.run.mkdir(parents=True)
    (testbed.run / "link").symlink_to(outside)
    with pytest.raises(TaskFailedError, match="symbolic link") as failed:
        await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / "link/a", sha256=None)
    assert failed.value.cause is FailureCause.REJECTED
    assert list(outside.iterdir()) == []


async def test_symlink_at_destination_is_replaced_not_followed(testbed: TransferTestbed, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"mine")
    testbed.run.mkdir(parents=True)
    (testbed.run / "a").symlink_to(victim)
    await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / "a", sha256=None)
    assert victim.read_bytes() == b"mine"
    assert not (testbed.run / "a").is_symlink()


async def test_directory_at_destination_fails_with_clear_error(testbed: TransferTestbed) -> None:
    (testbed.run / "a").mkdir(parents=True)
    with pytest.raises(TaskFailedError, match="directory") as failed:
        await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / "a", sha256=None)
    assert failed.value.cause is FailureCause.STAGE
    assert files_below(testbed.run) == []


async def test_full_disk_reports_bytes_needed_and_leaves_no_partial_file(
    testbed: TransferTestbed, small_disk: Path
) -> None:
    site = SiteLayout("tiny", small_disk)
    async with transfer_of(testbed.scheme, testbed.server, site) as transfer:
        with pytest.raises(TaskFailedError, match="the disk is full: 3000000 bytes are needed") as failed:
            await transfer.fetch(testbed.holds("big", DATA * 10), site.get_run_dir(RUN) / "big", sha256=None)
    assert failed.value.cause is FailureCause.STAGE
    assert files_below(small_disk) == []


async def test_deliver_succeeds_only_for_writable_schemes(testbed: TransferTestbed) -> None:
    testbed.run.mkdir(parents=True)
    (testbed.run / "result").write_bytes(DATA)
    if not STAGE_SCHEMES[testbed.scheme]:
        with pytest.raises(TaskFailedError) as failed:
            await testbed.transfer.deliver(testbed.run / "result", testbed.url("result"))
        assert failed.value.cause is FailureCause.REJECTED
        return
    there = await testbed.transfer.deliver(testbed.run / "result", testbed.url("result"))
    assert (there.size_bytes, there.sha256) == (len(DATA), DIGEST)
    await testbed.transfer.fetch(testbed.url("result"), testbed.run / "back", sha256=DIGEST)


# ── source files and directories ────────────────────────────────────────────────────────────────────────


async def read(transfer: Transfer | DirectoryStore, url: str, begin: int = 0) -> bytes:
    async with transfer.open(url) as source:
        skipped = begin if source.seekable else 0
        return b"".join([piece async for piece in source.read(skipped)])[begin - skipped :]


@pytest.mark.parametrize("begin", [0, 100_001])
async def test_open_file_can_be_read_from_any_offset(testbed: TransferTestbed, begin: int) -> None:
    assert await read(testbed.transfer, testbed.holds("data", DATA), begin) == DATA[begin:]


Url = Callable[[str], str]


@pytest.fixture(params=[*SCHEME_PARAMS, "the run's own"])
async def directory_transfer(
    request: pytest.FixtureRequest, tmp_path: Path
) -> AsyncIterator[tuple[DirectoryStore, Url]]:
    """Provide a `DirectoryStore`, and a function that converts a name to its URL in that store."""
    if request.param not in STAGE_SCHEMES:
        (tmp_path / RUN).mkdir()
        yield RunFileStore(tmp_path, tmp_path / RUN), str
        return
    async with place_of(request.param, tmp_path) as place:
        if not isinstance(place.transfer, DirectoryStore):
            pytest.skip(f"{place.scheme} has single files only")
        yield place.transfer, place.url


def source_of(data: bytes, sha256: str | None = None) -> SourceFile:
    async def pieces(begin: int) -> AsyncIterator[bytes]:
        yield data[begin:]

    return SourceFile("data", pieces, len(data), mtime_s=1_700_000_000, sha256=sha256)


async def test_directory_lists_files_with_sizes_and_checksums(
    directory_transfer: tuple[DirectoryStore, Url],
) -> None:
    directories, url = directory_transfer
    for name, data in {"a.bin": DATA, "deep/b.txt": b"b"}.items():
        await directories.store(source_of(data), url(f"set/{name}"))
    listed = await directories.build_manifest(url("set/"))
    assert {file.path: file.size_bytes for file in listed.files} == {"a.bin": len(DATA), "deep/b.txt": 1}
    assert [file.path for file in (await directories.build_manifest(url("set/*.bin"))).files] == ["a.bin"]
    assert list(await directories.compute_checksums(listed.directory, ["missing", "a.bin"])) == [None, DIGEST]


async def test_file_with_wrong_checksum_is_not_stored(directory_transfer: tuple[DirectoryStore, Url]) -> None:
    directories, url = directory_transfer
    await directories.store(source_of(b"old"), url("data"))
    with pytest.raises(TaskFailedError):
        await directories.store(source_of(b"other", DIGEST), url("data"))
    assert await read(directories, url("data")) == b"old"


async def test_commit_directory_renames_or_merges_staged_files(
    directory_transfer: tuple[DirectoryStore, Url],
) -> None:
    directories, url = directory_transfer
    hidden, directory = url(".coming/"), url("set/")
    assert not await directories.has_directory(directory)
    for name in ("first", "second"):
        arrived = await directories.store(source_of(DATA), hidden + name, staged=True)
        await directories.commit_directory(hidden, directory, [replace(arrived, path=name)])
        assert await directories.has_directory(directory)
        assert not await directories.has_directory(hidden)
    assert sorted(file.path for file in (await directories.build_manifest(directory)).files) == ["first", "second"]


async def test_free_space_is_reported_for_directory_that_does_not_exist_yet(
    directory_transfer: tuple[DirectoryStore, Url],
) -> None:
    directories, url = directory_transfer
    free = await directories.get_free_bytes(url("not/there/"))
    assert free is None or free > len(DATA)
