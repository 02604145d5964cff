"""SSH hosts that are strange, cut off, or not ours, and files that lead elsewhere. On a real sshd."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import asyncssh
import pytest

from tests.support.servers.process import descendants
from tests.support.servers.sshd import SshServer
from tests.support.waiting import until
from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import RunId
from warrener.fs.site import Site
from warrener.ssh.connections import SshHosts
from warrener.transfers.factory import open_transfers
from warrener.transfers.sftp.transfer import SftpTransfer

RUN = RunId("0123456789abcdef")


class Place:
    """A host with a folder `archive`, and a run beside it."""

    def __init__(self, folder: Path, server: SshServer, client: Path | None = None) -> None:
        self.archive = folder / "archive"
        self.archive.mkdir(exist_ok=True)
        (self.archive / "a").write_text("there")
        self.host = f"127.0.0.1:{server.port}"
        self.url = f"sftp://{self.host}{self.archive}"
        site = Site("here", folder / "site")
        self.run = site.run_folder(RUN)
        self.run.mkdir(parents=True, exist_ok=True)
        (self.run / "b").write_text("here")
        roots = [f"{self.host}{self.archive}", f"ro:{self.host}{folder}/old"]
        transfer = open_transfers(site, sftp=roots, ssh=SshHosts(client or server.client))["sftp"]
        assert isinstance(transfer, SftpTransfer)
        self.transfer = transfer

    async def fetched(self, name: str = "a") -> str:
        await self.transfer.fetch(f"{self.url}/{name}", self.run / "a", sha256=None)
        return (self.run / "a").read_text()


@pytest.fixture
async def place(sshd: SshServer, tmp_path: Path) -> AsyncIterator[Place]:
    place = Place(tmp_path, sshd)
    yield place
    await place.transfer.close()


async def test_all_files_of_a_host_share_one_connection(place: Place) -> None:
    for number in range(30):
        (place.archive / f"f{number}").write_text(str(number))
    jobs = (place.transfer.fetch(f"{place.url}/f{n}", place.run / f"f{n}", sha256=None) for n in range(30))
    await asyncio.gather(*jobs)
    assert [(place.run / f"f{number}").read_text() for number in range(30)] == [str(number) for number in range(30)]
    assert len(place.transfer._hosts._sessions) == 1


async def test_a_connection_that_was_cut_is_made_anew(sshd: SshServer, place: Place) -> None:
    assert await place.fetched() == "there"
    server = sshd.process
    (connection,) = place.transfer._hosts._connections.values()
    for pid in descendants(server.pid):
        os.kill(pid, signal.SIGKILL)
    await connection.wait_closed()
    assert await place.fetched() == "there"


async def test_a_link_that_leads_out_of_the_folder_is_refused(place: Place, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("secret")
    (place.archive / "link").symlink_to(tmp_path / "secret")
    (place.archive / "out").symlink_to(tmp_path)
    for name in ("link", "out/secret"):
        with pytest.raises(TaskFailed, match="lies outside") as failed:
            await place.fetched(name)
        assert failed.value.cause is Cause.REFUSED
    with pytest.raises(TaskFailed, match="lies outside"):
        await place.transfer.deliver(place.run / "b", f"{place.url}/out/new/b")
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("path", ["/etc/passwd", "{archive}/../x", "{archive}x/a", "{archive}/%2e%2e/x"])
async def test_only_the_folders_of_the_settings_are_open(place: Place, path: str) -> None:
    url = f"sftp://{place.host}{path.format(archive=place.archive)}"
    with pytest.raises(TaskFailed) as failed:
        await place.transfer.fetch(url, place.run / "a", sha256=None)
    assert failed.value.cause is Cause.REFUSED


async def test_a_folder_that_is_only_read_takes_no_file(place: Place, tmp_path: Path) -> None:
    with pytest.raises(TaskFailed, match="WARRENER_STAGE_SFTP") as failed:
        await place.transfer.deliver(place.run / "b", f"sftp://{place.host}{tmp_path}/old/b")
    assert failed.value.cause is Cause.REFUSED


async def test_a_script_stays_one_and_folders_are_made(place: Place) -> None:
    (place.run / "b").chmod(0o755)
    await place.transfer.deliver(place.run / "b", f"{place.url}/deep/er/b")
    there = place.archive / "deep/er/b"
    assert (there.read_text(), there.stat().st_mode & 0o777) == ("here", 0o755)
    assert [path.name for path in there.parent.iterdir()] == ["b"]


async def test_a_host_whose_key_has_changed_gets_no_login(sshd: SshServer, tmp_path: Path) -> None:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    key = (client / "id_ed25519.pub").read_text()  # any other key
    (client / "known_hosts").write_text(f"[127.0.0.1]:{sshd.port} {key}")
    place = Place(tmp_path, sshd, client)
    with pytest.raises(TaskFailed, match="its host key is not the one"):
        await place.fetched()
    (client / "known_hosts").unlink()
    with pytest.raises(TaskFailed, match="known_hosts is missing"):
        await place.fetched()


async def test_a_refused_login_is_not_repeated_at_once(sshd: SshServer, tmp_path: Path) -> None:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    (client / "id_ed25519").unlink()
    place = Place(tmp_path, sshd, client)
    with pytest.raises(TaskFailed, match="refuses our login"):
        await place.fetched()
    with pytest.raises(TaskFailed, match="So that we are not banned"):
        await place.fetched()


async def test_a_key_with_a_passphrase_is_passed_over(sshd: SshServer, tmp_path: Path) -> None:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    asyncssh.generate_private_key("ssh-ed25519").write_private_key(client / "id_a", "pkcs8-pem", passphrase="burrow")
    place = Place(tmp_path, sshd, client)
    assert await place.fetched() == "there"
    await place.transfer.close()
    (client / "id_ed25519").unlink()
    with pytest.raises(TaskFailed, match="has a passphrase"):
        await Place(tmp_path, sshd, client).fetched()


async def test_a_server_that_is_away_is_named(sshd: SshServer, tmp_path: Path) -> None:
    place = Place(tmp_path, sshd)
    place.transfer._roots = []
    with pytest.raises(TaskFailed, match=r"\(none\)"):
        await place.fetched()


@pytest.mark.parametrize("way", ["fetch", "deliver"])
async def test_a_file_goes_on_where_its_connection_was_cut(sshd: SshServer, place: Place, way: str) -> None:
    data = os.urandom(60_000_000)
    source = place.archive / "large" if way == "fetch" else place.run / "large"
    source.write_bytes(data)
    target = place.run / "arrived" if way == "fetch" else place.archive / "arrived"
    if way == "fetch":
        moving = asyncio.create_task(place.transfer.fetch(f"{place.url}/large", target, sha256=None))
    else:
        moving = asyncio.create_task(place.transfer.deliver(source, f"{place.url}/arrived"))
    await until(lambda: any(part.stat().st_size > 8_000_000 for part in target.parent.glob(".*.part")))
    for pid in descendants(sshd.process.pid):
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
    there = await moving
    assert there.sha256 == hashlib.sha256(data).hexdigest()
    assert target.read_bytes() == data
    assert not list(target.parent.glob(".*.part"))


async def test_a_host_whose_disk_hangs_holds_no_transfer_for_ever(
    sshd: SshServer, place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await place.fetched() == "there"
    session, *_ = descendants(sshd.process.pid)
    os.kill(session, signal.SIGSTOP)
    monkeypatch.setattr("warrener.ssh.connections._ANSWER_S", 0.5)
    with pytest.raises(TaskFailed, match="too slow"):
        await place.fetched()
    monkeypatch.undo()
    assert await place.fetched() == "there"
    os.kill(session, signal.SIGKILL)


async def test_a_session_is_new_after_a_cut_whoever_has_connected_again(sshd: SshServer) -> None:
    hosts, host = SshHosts(sshd.client), ("127.0.0.1", sshd.port)
    await hosts.sftp(host)
    async with await hosts.connection(host):
        pass
    await hosts.connection(host)
    assert await (await hosts.sftp(host)).isdir("/")
    await hosts.close()


async def test_other_accounts_cannot_write_a_delivered_file(place: Place) -> None:
    (place.run / "b").chmod(0o666)  # as a file from the web has it
    await place.transfer.deliver(place.run / "b", f"{place.url}/b")
    assert (place.archive / "b").stat().st_mode & 0o777 == 0o644
