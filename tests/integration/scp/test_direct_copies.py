"""Direct host-to-host copies between two real SSH servers.

Each server uses its own test directory as the home directory, so no real key is touched.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote

import asyncssh
import pytest
import structlog
from structlog.testing import capture_logs

from tests.contract.suites.transfers import OWNER
from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_noisy_sshd, replace_program
from tests.support.waiting import wait_until
from warrener.files.transfers.base import TransferSourceFile
from warrener.ssh.connections import SshConnectionPool
from warrener_plugins.scp.direct_copy import _build_from_option
from warrener_services.data_staging.directory_copy import transfer_directory
from warrener_services.data_staging.transfers.sftp.transfer import SftpTransfer

DATA = os.urandom(200_000)
NAME = "a \"$(echo b)' \\"


class HostPair:
    """Two SSH hosts. The source has a file to copy, and unrelated entries in its `authorized_keys`."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.source, self.to = directory, get_noisy_sshd("source"), get_noisy_sshd("destination")
        client = shutil.copytree(self.source.client, directory / "client")
        shutil.copy(self.to.client / "id_ed25519", client / "id_other")
        with (client / "known_hosts").open("a") as known:
            known.write((self.to.client / "known_hosts").read_text())
        self.keys = self.source.directory / "authorized_keys"
        self.others = b"# \xff warrener-copy-1-a\r\n\n" + (client / "id_ed25519.pub").read_bytes().rstrip()
        self.keys.write_bytes(self.others)
        self.keys.chmod(0o640)
        (directory / "data").mkdir()
        (directory / "data" / NAME).write_bytes(DATA)
        self.hosts = SshConnectionPool(client)
        self.roots = [f"127.0.0.1:{server.port}{directory}" for server in (self.source, self.to)]
        self.allowed = [
            f"127.0.0.1:{server.port}{server.directory}/authorized_keys" for server in (self.source, self.to)
        ]
        self.relayed = 0

    def worker(self, allowed: Sequence[str] | None = None) -> SftpTransfer:
        return SftpTransfer(self.roots, self.hosts, allowed or self.allowed)

    def counted(self, source: TransferSourceFile) -> TransferSourceFile:
        def read(start: int) -> AsyncIterator[bytes]:
            self.relayed += 1
            return source.read(start)

        return replace(source, read=read)

    async def copy(self, worker: SftpTransfer, name: str = NAME) -> None:
        async with worker.open(f"sftp://{self.roots[0]}/data/{quote(NAME)}") as file:
            await worker.store(self.counted(file), f"sftp://{self.roots[1]}/{quote(name)}")
        assert (self.directory / name).read_bytes() == DATA

    def has_no_key_left(self) -> bool:
        return self.keys.read_bytes() == self.others and not list(self.to.directory.glob("tmp.*"))


@pytest.fixture
async def pair(sshd: SshServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[HostPair]:
    monkeypatch.setattr("warrener_services.data_staging.transfers.sftp.files.MIN_RESUMABLE_BYTES", len(DATA))
    monkeypatch.setattr("warrener_plugins.scp.direct_copy._CHUNK_BYTES", 70_000)
    # A logger that was already used may be cached.
    monkeypatch.setattr("warrener_services.data_staging.transfers.sftp.files.log", structlog.get_logger())
    pair = HostPair(tmp_path)
    yield pair
    await pair.hosts.close()


async def test_concurrent_copies_bypass_workers_and_preserve_other_keys(pair: HostPair) -> None:
    # Without a lock, the updates of `authorized_keys` would overwrite each other.
    with replace_program(pair.source, "mv", 'sleep 0.1; mv "$@"'):
        await asyncio.gather(*(pair.copy(pair.worker(), f"{NAME}{number}") for number in range(3)))
    assert pair.relayed == 0
    assert pair.has_no_key_left()
    assert pair.keys.stat().st_mode & 0o777 == 0o640


async def test_only_small_files_of_directory_are_relayed_through_worker(pair: HostPair) -> None:
    (pair.directory / "data/small").write_bytes(b"small")
    worker, source, to = pair.worker(), f"sftp://{pair.roots[0]}/data/", f"sftp://{pair.roots[1]}/new/"
    await transfer_directory(worker, source, worker, to, owner=OWNER, expect=lambda _: None, observer=pair.counted)
    assert {file.name: file.read_bytes() for file in (pair.directory / "new").iterdir()} == {
        NAME: DATA,
        "small": b"small",
    }
    assert pair.relayed == 1


async def test_direct_copy_requires_both_hosts_to_be_allowed(pair: HostPair) -> None:
    for alone in pair.allowed:
        await pair.copy(pair.worker([alone]))
    assert pair.relayed == 2


async def test_temporary_key_can_read_only_its_file_and_is_removed_if_worker_dies(pair: HostPair) -> None:
    gate = pair.directory / "gate"
    with replace_program(pair.to, "ssh", f"touch {gate}; while [ -e {gate} ]; do sleep 0.05; done"):
        copying = asyncio.create_task(pair.copy(pair.worker()))
        await wait_until(gate.exists)
    assert re.match(rb'restrict,expiry-time="\d{14}",from="[^"]*127.0.0.1[^"]*",command=', pair.keys.read_bytes())
    stolen = [str(key) for key in pair.to.directory.glob("tmp.*/key")]
    async with asyncssh.connect(
        "127.0.0.1", pair.source.port, client_keys=stolen, known_hosts=None, config=None, agent_path=None
    ) as impostor:
        assert (await impostor.run("echo mine", encoding=None)).stdout[-len(DATA) :] == DATA
        with pytest.raises(asyncssh.ChannelOpenError):
            await impostor.open_connection("127.0.0.1", pair.to.port)
    await pair.hosts.close()
    copying.cancel()
    await asyncio.gather(copying, return_exceptions=True)
    gate.unlink()
    await wait_until(pair.has_no_key_left)


async def test_next_copy_removes_expired_keys_and_keeps_active_ones(pair: HostPair) -> None:
    pair.others = b"restrict,x ssh-ed25519 A warrener-copy-99999999999-ab\n" + pair.others
    pair.keys.write_bytes(b"restrict,x ssh-ed25519 A warrener-copy-1000-cd\n" + pair.others)
    await pair.copy(pair.worker())
    assert pair.has_no_key_left()


async def test_full_disk_does_not_corrupt_authorized_keys(pair: HostPair) -> None:
    with replace_program(pair.source, "sed", 'sed "$@" | head -c 5; exit 4'):
        await pair.copy(pair.worker())
    assert pair.relayed == 1
    assert pair.has_no_key_left()


@pytest.mark.parametrize(
    ("program", "script", "reason", "relayed"),
    [
        ("ssh", 'ssh -p "${SSH_CONNECTION##* }" "$@"', "Host key verification failed", 2),  # A different host responds.
        ("ssh", 'ssh -b 127.0.0.2 "$@"', "Permission denied", 2),
        ("ssh-keygen", "echo 'cert-authority ssh-ed25519 A' >key.pub", "unexpected response", 2),
        ("ssh", 'ssh "$@" | tr x y', "has arrived with the sha256", 1),
    ],
)
async def test_failed_direct_copy_falls_back_to_worker_and_failed_login_is_not_retried(
    pair: HostPair, program: str, script: str, reason: str, relayed: int
) -> None:
    worker = pair.worker()
    with replace_program(pair.to, program, script), capture_logs() as logs:
        await pair.copy(worker)
    (line,) = [line for line in logs if line["event"] == "direct copy not possible, copying through the worker"]
    assert reason in line["reason"]
    assert pair.has_no_key_left()
    await pair.copy(worker)
    assert pair.relayed == relayed


@pytest.mark.slow
def test_key_is_restricted_only_to_plain_untranslated_addresses() -> None:
    assert _build_from_option(["10.0.0.1", "*", '::1%",pty', "fd00::1"], "10.0.0.1") == 'from="10.0.0.1,fd00::1",'
    assert _build_from_option(["10.0.0.1"], "192.0.2.1") == ""
