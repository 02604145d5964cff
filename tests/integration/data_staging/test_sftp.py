"""SFTP transfers on a real SSH server: untrusted hosts, lost connections, and paths that escape the allowed roots."""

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

from tests.support.servers.process import list_descendants
from tests.support.servers.sshd import SshServer
from tests.support.ssh import cut_connections
from tests.support.transfers import deliver_file, fetch_file
from tests.support.waiting import wait_until
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import RunId
from warrener.ssh.connections import SshConnectionPool
from warrener_services.data_staging.transfers.sftp.transfer import SftpTransfer

RUN = RunId("0123456789abcdef")


class SftpTestbed:
    """An SSH host with the directory `archive`, and a local run directory."""

    def __init__(self, directory: Path, server: SshServer, client: Path | None = None) -> None:
        self.archive = directory / "archive"
        self.archive.mkdir(exist_ok=True)
        (self.archive / "a").write_text("there")
        self.host = f"127.0.0.1:{server.port}"
        self.url = f"sftp://{self.host}{self.archive}"
        site = SiteLayout("here", directory / "site")
        self.run = site.get_run_dir(RUN)
        self.run.mkdir(parents=True, exist_ok=True)
        (self.run / "b").write_text("here")
        roots = [f"{self.host}{self.archive}", f"ro:{self.host}{directory}/old"]
        self.hosts = SshConnectionPool(client or server.client)
        self.transfer = SftpTransfer(roots, self.hosts)

    async def fetch_text(self, name: str = "a") -> str:
        await fetch_file(self.transfer, f"{self.url}/{name}", self.run / "a")
        return (self.run / "a").read_text()


@pytest.fixture
async def testbed(sshd: SshServer, tmp_path: Path) -> AsyncIterator[SftpTestbed]:
    place = SftpTestbed(tmp_path, sshd)
    yield place
    await place.hosts.close()


async def test_transfers_to_one_host_share_one_connection(testbed: SftpTestbed) -> None:
    for number in range(30):
        (testbed.archive / f"f{number}").write_text(str(number))
    jobs = (fetch_file(testbed.transfer, f"{testbed.url}/f{n}", testbed.run / f"f{n}") for n in range(30))
    await asyncio.gather(*jobs)
    assert [(testbed.run / f"f{number}").read_text() for number in range(30)] == [str(number) for number in range(30)]
    assert len(testbed.transfer._hosts._sessions) == 1


async def test_lost_connection_is_reopened(sshd: SshServer, testbed: SftpTestbed) -> None:
    assert await testbed.fetch_text() == "there"
    await cut_connections(testbed.hosts)
    assert await testbed.fetch_text() == "there"


async def test_symlink_out_of_root_is_rejected(testbed: SftpTestbed, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("secret")
    (testbed.archive / "link").symlink_to(tmp_path / "secret")
    (testbed.archive / "out").symlink_to(tmp_path)
    for name in ("link", "out/secret"):
        with pytest.raises(TaskFailedError, match="is outside") as failed:
            await testbed.fetch_text(name)
        assert failed.value.cause is FailureCause.REJECTED
    with pytest.raises(TaskFailedError, match="is outside"):
        await deliver_file(testbed.transfer, testbed.run / "b", f"{testbed.url}/out/new/b")
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("path", ["/etc/passwd", "{archive}/../x", "{archive}x/a", "{archive}/%2e%2e/x"])
async def test_paths_outside_configured_roots_are_rejected(testbed: SftpTestbed, path: str) -> None:
    url = f"sftp://{testbed.host}{path.format(archive=testbed.archive)}"
    with pytest.raises(TaskFailedError) as failed:
        await fetch_file(testbed.transfer, url, testbed.run / "a")
    assert failed.value.cause is FailureCause.REJECTED


async def test_read_only_root_rejects_uploads(testbed: SftpTestbed, tmp_path: Path) -> None:
    with pytest.raises(TaskFailedError, match="WARRENER_STAGE_SFTP") as failed:
        await deliver_file(testbed.transfer, testbed.run / "b", f"sftp://{testbed.host}{tmp_path}/old/b")
    assert failed.value.cause is FailureCause.REJECTED


async def test_upload_keeps_executable_bit_and_creates_directories(testbed: SftpTestbed) -> None:
    (testbed.run / "b").chmod(0o755)
    await deliver_file(testbed.transfer, testbed.run / "b", f"{testbed.url}/deep/er/b")
    there = testbed.archive / "deep/er/b"
    assert (there.read_text(), there.stat().st_mode & 0o777) == ("here", 0o755)
    assert [path.name for path in there.parent.iterdir()] == ["b"]


async def test_login_is_refused_if_host_key_changed(sshd: SshServer, tmp_path: Path) -> None:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    key = (client / "id_ed25519.pub").read_text()  # Any key other than the host's will do.
    (client / "known_hosts").write_text(f"[127.0.0.1]:{sshd.port} {key}")
    place = SftpTestbed(tmp_path, sshd, client)
    with pytest.raises(TaskFailedError, match=r"has changed.*targets trust"):
        await place.fetch_text()
    (client / "known_hosts").unlink()
    with pytest.raises(TaskFailedError, match=r"host key is known.*targets trust"):
        await place.fetch_text()


async def test_failed_login_is_not_retried_immediately(sshd: SshServer, tmp_path: Path) -> None:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    (client / "id_ed25519").unlink()
    place = SftpTestbed(tmp_path, sshd, client)
    with pytest.raises(TaskFailedError, match="Permission denied"):
        await place.fetch_text()
    with pytest.raises(TaskFailedError, match="To avoid a ban"):
        await place.fetch_text()


async def test_key_with_passphrase_is_skipped(sshd: SshServer, tmp_path: Path) -> None:
    client = tmp_path / "client"
    shutil.copytree(sshd.client, client)
    asyncssh.generate_private_key("ssh-ed25519").write_private_key(client / "id_a", "pkcs8-pem", passphrase="burrow")
    place = SftpTestbed(tmp_path, sshd, client)
    assert await place.fetch_text() == "there"
    await place.hosts.close()
    (client / "id_ed25519").unlink()
    with pytest.raises(TaskFailedError, match="targets login"):
        await SftpTestbed(tmp_path, sshd, client).fetch_text()


async def test_error_reports_that_no_roots_are_configured(sshd: SshServer, tmp_path: Path) -> None:
    place = SftpTestbed(tmp_path, sshd)
    place.transfer._roots = []
    with pytest.raises(TaskFailedError, match=r"\(none\)"):
        await place.fetch_text()


async def test_upload_resumes_after_disconnect(sshd: SshServer, testbed: SftpTestbed) -> None:
    data = os.urandom(60_000_000)
    source = testbed.run / "large"
    source.write_bytes(data)
    target = testbed.archive / "arrived"
    moving = asyncio.create_task(deliver_file(testbed.transfer, source, f"{testbed.url}/arrived"))
    await wait_until(lambda: any(part.stat().st_size > 8_000_000 for part in target.parent.glob(".*.part")))
    for pid in list_descendants(sshd.process.pid):
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
    there = await moving
    assert there.sha256 == hashlib.sha256(data).hexdigest()
    assert target.read_bytes() == data
    assert not list(target.parent.glob(".*.part"))


async def test_transfer_times_out_if_host_hangs(
    sshd: SshServer, testbed: SftpTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await testbed.fetch_text() == "there"
    session, *_ = list_descendants(sshd.process.pid)
    os.kill(session, signal.SIGSTOP)
    monkeypatch.setattr("warrener.ssh.sftp._REQUEST_TIMEOUT_S", 0.5)
    with pytest.raises(TaskFailedError, match="too slow"):
        await testbed.fetch_text()
    monkeypatch.undo()
    assert await testbed.fetch_text() == "there"
    os.kill(session, signal.SIGKILL)


async def test_sftp_session_is_reopened_after_other_caller_reconnects(sshd: SshServer) -> None:
    hosts, host = SshConnectionPool(sshd.client), ("127.0.0.1", sshd.port)
    await hosts.get_sftp(host)
    await cut_connections(hosts)
    await hosts.start_process(host, "true")
    assert await (await hosts.get_sftp(host)).isdir("/")
    await hosts.close()


async def test_delivered_file_is_not_writable_by_other_users(testbed: SftpTestbed) -> None:
    (testbed.run / "b").chmod(0o666)  # Files downloaded over HTTP have this mode.
    await deliver_file(testbed.transfer, testbed.run / "b", f"{testbed.url}/b")
    assert (testbed.archive / "b").stat().st_mode & 0o777 == 0o644
