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

from tests.support.mail_server import Authority
from tests.support.servers.sshd import SshServer
from tests.support.ssh import noisy_sshd, shared_sshd
from tests.support.web_server import Page, WebServer
from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import RunId
from warrener.fs.site import Site
from warrener.ssh.connections import SshHosts
from warrener.transfers.base import Folders, Source, Transfer
from warrener.transfers.factory import open_transfers
from warrener.transfers.local import RunFiles
from warrener.workflow.spec.kinds import SCHEMES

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
def files(folder: Path) -> Iterator[Server]:
    root = folder / "elsewhere"
    root.mkdir()
    yield Server(
        lambda name: f"file:{root}/{name}", lambda name, data: (root / name).write_bytes(data), {"roots": [root]}
    )


@contextmanager
def http(_folder: Path) -> Iterator[Server]:
    with WebServer().running() as web:
        yield pages_of(web, "http")


@contextmanager
def https(folder: Path) -> Iterator[Server]:
    authority = Authority(folder)
    with pytest.MonkeyPatch.context() as patch, WebServer(authority.server("127.0.0.1")).running() as web:
        patch.setenv("SSL_CERT_FILE", str(authority.file))
        yield pages_of(web, "https")


def pages_of(web: WebServer, scheme: str) -> Server:
    return Server(
        lambda name: web.url(f"/{name}", scheme=scheme),
        lambda name, data: web.pages.update({f"/{name}": Page(data)}),
        {"hosts": [f"127.0.0.1:{web.port}"]},
    )


@contextmanager
def sftp(folder: Path) -> Iterator[Server]:
    yield folder_on(shared_sshd(), folder / "there", "sftp")


@contextmanager
def scp(folder: Path) -> Iterator[Server]:
    yield folder_on(noisy_sshd("old", with_sftp=False), folder / "there", "scp")


def folder_on(server: SshServer, root: Path, scheme: str) -> Server:
    root.mkdir()
    host = f"127.0.0.1:{server.port}"
    return Server(
        lambda name: f"{scheme}://{host}{root}/{name}", lambda name, data: (root / name).write_bytes(data),
        {"sftp": [f"{host}{root}"], "ssh": SshHosts(server.client)},
    )  # fmt: skip


SERVERS = {"file": files, "http": http, "https": https, "sftp": sftp, "scp": scp}
"""A new scheme has its server here."""


@dataclass(frozen=True)
class Place:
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


def transfer_of(scheme: str, server: Server, site: Site) -> Transfer:
    return open_transfers(site, **server.allowed)[scheme]


@asynccontextmanager
async def place_of(scheme: str, folder: Path) -> AsyncIterator[Place]:
    site = Site("here", folder / "site")
    with SERVERS[scheme](folder) as server:
        async with transfer_of(scheme, server, site) as transfer:
            yield Place(scheme, server, transfer, site.run_folder(RUN))


SCHEME_PARAMS = [pytest.param(one, marks=pytest.mark.ssh if one in ("sftp", "scp") else ()) for one in SCHEMES]


@pytest.fixture(params=SCHEME_PARAMS)
async def place(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Place]:
    async with place_of(request.param, tmp_path) as made:
        yield made


def test_workflows_may_name_the_schemes_that_have_a_transfer_and_no_others(tmp_path: Path) -> None:
    assert open_transfers(Site("here", tmp_path)).keys() == SCHEMES.keys()


def files_below(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]


async def test_a_file_arrives_whole_with_its_size_and_checksum(place: Place) -> None:
    to = place.run / "in/deep/data.bin"
    there = await place.transfer.fetch(place.holds("data.bin", DATA), to, sha256=DIGEST)
    assert to.read_bytes() == DATA
    assert (there.path, there.size_bytes, there.sha256) == (str(to), len(DATA), DIGEST)
    assert files_below(place.run) == [to]


async def test_an_empty_file_arrives(place: Place) -> None:
    there = await place.transfer.fetch(place.holds("nil", b""), place.run / "nil", sha256=None)
    assert there.size_bytes == 0
    assert (place.run / "nil").read_bytes() == b""


async def test_repeating_replaces_what_is_there(place: Place) -> None:
    to = place.run / "data"
    await place.transfer.fetch(place.holds("data", b"old"), to, sha256=None)
    await place.transfer.fetch(place.holds("data", b"new"), to, sha256=None)
    assert to.read_bytes() == b"new"


async def test_a_wrong_checksum_names_both_and_keeps_the_old_file(place: Place) -> None:
    to = place.run / "data"
    to.parent.mkdir(parents=True)
    to.write_bytes(b"old")
    with pytest.raises(TaskFailed) as failed:
        await place.transfer.fetch(place.holds("data", DATA), to, sha256="0" * 64)
    assert failed.value.cause is Cause.STAGE
    assert DIGEST in str(failed.value)
    assert "0" * 64 in str(failed.value)
    assert to.read_bytes() == b"old"
    assert files_below(place.run) == [to]


async def test_a_missing_source_is_named(place: Place) -> None:
    with pytest.raises(TaskFailed, match="nowhere") as failed:
        await place.transfer.fetch(place.url("nowhere"), place.run / "x", sha256=None)
    assert failed.value.cause is Cause.STAGE
    assert files_below(place.run) == []


@pytest.mark.parametrize("to", ["../x", "in/../../x", "../../../../x"])
async def test_nothing_is_written_outside_the_run(place: Place, to: str) -> None:
    with pytest.raises(TaskFailed) as failed:
        await place.transfer.fetch(place.holds("a", b"a"), place.run / to, sha256=None)
    assert failed.value.cause is Cause.REFUSED


async def test_a_link_below_the_run_is_not_followed(place: Place, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    place.run.mkdir(parents=True)
    (place.run / "link").symlink_to(outside)
    with pytest.raises(TaskFailed, match="symbolic link") as failed:
        await place.transfer.fetch(place.holds("a", b"a"), place.run / "link/a", sha256=None)
    assert failed.value.cause is Cause.REFUSED
    assert list(outside.iterdir()) == []


async def test_a_link_in_the_place_of_the_file_is_replaced_not_followed(place: Place, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"mine")
    place.run.mkdir(parents=True)
    (place.run / "a").symlink_to(victim)
    await place.transfer.fetch(place.holds("a", b"a"), place.run / "a", sha256=None)
    assert victim.read_bytes() == b"mine"
    assert not (place.run / "a").is_symlink()


async def test_a_folder_in_the_place_of_the_file_fails_with_a_sentence(place: Place) -> None:
    (place.run / "a").mkdir(parents=True)
    with pytest.raises(TaskFailed, match="directory") as failed:
        await place.transfer.fetch(place.holds("a", b"a"), place.run / "a", sha256=None)
    assert failed.value.cause is Cause.STAGE
    assert files_below(place.run) == []


async def test_a_full_disk_names_the_bytes_needed_and_leaves_no_rest(place: Place, small_disk: Path) -> None:
    site = Site("tiny", small_disk)
    async with transfer_of(place.scheme, place.server, site) as transfer:
        with pytest.raises(TaskFailed, match="the disk is full: 3000000 bytes are needed") as failed:
            await transfer.fetch(place.holds("big", DATA * 10), site.run_folder(RUN) / "big", sha256=None)
    assert failed.value.cause is Cause.STAGE
    assert files_below(small_disk) == []


async def test_a_file_is_delivered_whole_or_refused_as_workflows_are_told(place: Place) -> None:
    place.run.mkdir(parents=True)
    (place.run / "result").write_bytes(DATA)
    if not SCHEMES[place.scheme]:
        with pytest.raises(TaskFailed) as failed:
            await place.transfer.deliver(place.run / "result", place.url("result"))
        assert failed.value.cause is Cause.REFUSED
        return
    there = await place.transfer.deliver(place.run / "result", place.url("result"))
    assert (there.size_bytes, there.sha256) == (len(DATA), DIGEST)
    await place.transfer.fetch(place.url("result"), place.run / "back", sha256=DIGEST)


# ── sources and folders ─────────────────────────────────────────────────────────────────────────────────


async def read(transfer: Transfer | Folders, url: str, begin: int = 0) -> bytes:
    async with transfer.opened(url) as source:
        skipped = begin if source.seeks else 0
        return b"".join([piece async for piece in source.read(skipped)])[begin - skipped :]


@pytest.mark.parametrize("begin", [0, 100_001])
async def test_an_open_file_is_read_from_any_byte_on(place: Place, begin: int) -> None:
    assert await read(place.transfer, place.holds("data", DATA), begin) == DATA[begin:]


Url = Callable[[str], str]


@pytest.fixture(params=[*SCHEME_PARAMS, "the run's own"])
async def with_folders(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[tuple[Folders, Url]]:
    """An implementation of `Folders`, and the way from a name to its place there."""
    if request.param not in SCHEMES:
        (tmp_path / RUN).mkdir()
        yield RunFiles(tmp_path, tmp_path / RUN), str
        return
    async with place_of(request.param, tmp_path) as place:
        if not isinstance(place.transfer, Folders):
            pytest.skip(f"{place.scheme} has single files only")
        yield place.transfer, place.url


def source_of(data: bytes, sha256: str | None = None) -> Source:
    async def pieces(begin: int) -> AsyncIterator[bytes]:
        yield data[begin:]

    return Source("data", pieces, len(data), changed_s=1_700_000_000, sha256=sha256)


async def test_a_folder_lists_its_files_with_their_sizes_and_checksums(with_folders: tuple[Folders, Url]) -> None:
    folders, url = with_folders
    for name, data in {"a.bin": DATA, "deep/b.txt": b"b"}.items():
        await folders.store(source_of(data), url(f"set/{name}"))
    listed = await folders.manifest(url("set/"))
    assert {file.path: file.size_bytes for file in listed.files} == {"a.bin": len(DATA), "deep/b.txt": 1}
    assert [file.path for file in (await folders.manifest(url("set/*.bin"))).files] == ["a.bin"]
    assert list(await folders.sums(listed.folder, ["missing", "a.bin"])) == [None, DIGEST]


async def test_a_file_with_another_checksum_is_not_stored(with_folders: tuple[Folders, Url]) -> None:
    folders, url = with_folders
    await folders.store(source_of(b"old"), url("data"))
    with pytest.raises(TaskFailed):
        await folders.store(source_of(b"other", DIGEST), url("data"))
    assert await read(folders, url("data")) == b"old"


async def test_a_hidden_folder_takes_its_name_and_joins_the_files_there(with_folders: tuple[Folders, Url]) -> None:
    folders, url = with_folders
    hidden, folder = url(".coming/"), url("set/")
    assert not await folders.has(folder)
    for name in ("first", "second"):
        arrived = await folders.store(source_of(DATA), hidden + name, hidden=True)
        await folders.settle(hidden, folder, [replace(arrived, path=name)])
        assert await folders.has(folder)
        assert not await folders.has(hidden)
    assert sorted(file.path for file in (await folders.manifest(folder)).files) == ["first", "second"]


async def test_a_folder_that_is_not_there_yet_has_the_room_of_its_disk(with_folders: tuple[Folders, Url]) -> None:
    folders, url = with_folders
    free = await folders.free_bytes(url("not/there/"))
    assert free is None or free > len(DATA)
