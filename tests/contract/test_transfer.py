"""What every transfer promises, by each scheme that workflows may name; see warrener/transfer.py."""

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
from warrener.transfers.factory import open_transfers
from warrener.transfers.local import RunFileStore
from warrener.workflow.spec.kinds import STAGE_SCHEMES

DATA = os.urandom(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
RUN = RunId("0123456789abcdef")


@dataclass(frozen=True)
class Server:
    """What serves files by one scheme: `hold` gives it one, `allowed` is what `open_transfers` must be told of it."""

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
"""A new scheme has its server here."""


@dataclass(frozen=True)
class TransferTestbed:
    """Somewhere that the transfer of a scheme fetches from, and the run that it fetches for."""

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


def test_workflows_may_name_the_schemes_that_have_a_transfer_and_no_others(tmp_path: Path) -> None:
    assert open_transfers(SiteLayout("here", tmp_path)).keys() == STAGE_SCHEMES.keys()


def files_below(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


async def test_a_file_arrives_whole_with_its_size_and_checksum(testbed: TransferTestbed) -> None:
    to = testbed.run / "in/deep/data.bin"
    there = await testbed.transfer.fetch(testbed.holds("data.bin", DATA), to, sha256=DIGEST)
    assert to.read_bytes() == DATA
    assert (there.path, there.size_bytes, there.sha256) == (str(to), len(DATA), DIGEST)
    assert files_below(testbed.run) == [to]


async def test_an_empty_file_arrives(testbed: TransferTestbed) -> None:
    there = await testbed.transfer.fetch(testbed.holds("nil", b""), testbed.run / "nil", sha256=None)
    assert there.size_bytes == 0
    assert (testbed.run / "nil").read_bytes() == b""


async def test_repeating_replaces_what_is_there(testbed: TransferTestbed) -> None:
    to = testbed.run / "data"
    await testbed.transfer.fetch(testbed.holds("data", b"old"), to, sha256=None)
    await testbed.transfer.fetch(testbed.holds("data", b"new"), to, sha256=None)
    assert to.read_bytes() == b"new"


async def test_a_wrong_checksum_names_both_and_keeps_the_old_file(testbed: TransferTestbed) -> None:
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


async def test_a_missing_source_is_named(testbed: TransferTestbed) -> None:
    with pytest.raises(TaskFailedError, match="nowhere") as failed:
        await testbed.transfer.fetch(testbed.url("nowhere"), testbed.run / "x", sha256=None)
    assert failed.value.cause is FailureCause.STAGE
    assert files_below(testbed.run) == []


@pytest.mark.parametrize("to", ["../x", "in/../../x", "../../../../x"])
async def test_nothing_is_written_outside_the_run(testbed: TransferTestbed, to: str) -> None:
    with pytest.raises(TaskFailedError) as failed:
        await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / to, sha256=None)
    assert failed.value.cause is FailureCause.REFUSED


async def test_a_link_below_the_run_is_not_followed(testbed: TransferTestbed, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    testbed.run.mkdir(parents=True)
    (testbed.run / "link").symlink_to(outside)
    with pytest.raises(TaskFailedError, match="symbolic link") as failed:
        await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / "link/a", sha256=None)
    assert failed.value.cause is FailureCause.REFUSED
    assert list(outside.iterdir()) == []


async def test_a_link_in_the_place_of_the_file_is_replaced_not_followed(
    testbed: TransferTestbed, tmp_path: Path
) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"mine")
    testbed.run.mkdir(parents=True)
    (testbed.run / "a").symlink_to(victim)
    await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / "a", sha256=None)
    assert victim.read_bytes() == b"mine"
    assert not (testbed.run / "a").is_symlink()


async def test_a_folder_in_the_place_of_the_file_fails_with_a_sentence(testbed: TransferTestbed) -> None:
    (testbed.run / "a").mkdir(parents=True)
    with pytest.raises(TaskFailedError, match="directory") as failed:
        await testbed.transfer.fetch(testbed.holds("a", b"a"), testbed.run / "a", sha256=None)
    assert failed.value.cause is FailureCause.STAGE
    assert files_below(testbed.run) == []


async def test_a_full_disk_names_the_bytes_needed_and_leaves_no_rest(
    testbed: TransferTestbed, small_disk: Path
) -> None:
    site = SiteLayout("tiny", small_disk)
    async with transfer_of(testbed.scheme, testbed.server, site) as transfer:
        with pytest.raises(TaskFailedError, match="the disk is full: 3000000 bytes are needed") as failed:
            await transfer.fetch(testbed.holds("big", DATA * 10), site.get_run_dir(RUN) / "big", sha256=None)
    assert failed.value.cause is FailureCause.STAGE
    assert files_below(small_disk) == []


async def test_a_file_is_delivered_whole_or_refused_as_workflows_are_told(testbed: TransferTestbed) -> None:
    testbed.run.mkdir(parents=True)
    (testbed.run / "result").write_bytes(DATA)
    if not STAGE_SCHEMES[testbed.scheme]:
        with pytest.raises(TaskFailedError) as failed:
            await testbed.transfer.deliver(testbed.run / "result", testbed.url("result"))
        assert failed.value.cause is FailureCause.REFUSED
        return
    there = await testbed.transfer.deliver(testbed.run / "result", testbed.url("result"))
    assert (there.size_bytes, there.sha256) == (len(DATA), DIGEST)
    await testbed.transfer.fetch(testbed.url("result"), testbed.run / "back", sha256=DIGEST)


# ── sources and folders ─────────────────────────────────────────────────────────────────────────────────


async def read(transfer: Transfer | DirectoryStore, url: str, begin: int = 0) -> bytes:
    async with transfer.open(url) as source:
        skipped = begin if source.seekable else 0
        return b"".join([piece async for piece in source.read(skipped)])[begin - skipped :]


@pytest.mark.parametrize("begin", [0, 100_001])
async def test_an_open_file_is_read_from_any_byte_on(testbed: TransferTestbed, begin: int) -> None:
    assert await read(testbed.transfer, testbed.holds("data", DATA), begin) == DATA[begin:]


Url = Callable[[str], str]


@pytest.fixture(params=[*SCHEME_PARAMS, "the run's own"])
async def directory_transfer(
    request: pytest.FixtureRequest, tmp_path: Path
) -> AsyncIterator[tuple[DirectoryStore, Url]]:
    """An implementation of `Folders`, and the way from a name to its place there."""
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


async def test_a_folder_lists_its_files_with_their_sizes_and_checksums(
    directory_transfer: tuple[DirectoryStore, Url],
) -> None:
    directories, url = directory_transfer
    for name, data in {"a.bin": DATA, "deep/b.txt": b"b"}.items():
        await directories.store(source_of(data), url(f"set/{name}"))
    listed = await directories.build_manifest(url("set/"))
    assert {file.path: file.size_bytes for file in listed.files} == {"a.bin": len(DATA), "deep/b.txt": 1}
    assert [file.path for file in (await directories.build_manifest(url("set/*.bin"))).files] == ["a.bin"]
    assert list(await directories.compute_checksums(listed.directory, ["missing", "a.bin"])) == [None, DIGEST]


async def test_a_file_with_another_checksum_is_not_stored(directory_transfer: tuple[DirectoryStore, Url]) -> None:
    directories, url = directory_transfer
    await directories.store(source_of(b"old"), url("data"))
    with pytest.raises(TaskFailedError):
        await directories.store(source_of(b"other", DIGEST), url("data"))
    assert await read(directories, url("data")) == b"old"


async def test_a_hidden_folder_takes_its_name_and_joins_the_files_there(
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


async def test_a_folder_that_is_not_there_yet_has_the_room_of_its_disk(
    directory_transfer: tuple[DirectoryStore, Url],
) -> None:
    directories, url = directory_transfer
    free = await directories.get_free_bytes(url("not/there/"))
    assert free is None or free > len(DATA)
