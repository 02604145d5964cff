"""Logins to a real SSH server: pinned host keys, private keys stored as secrets, and rate limits that avoid bans."""

from __future__ import annotations

import asyncio
import shutil
import socket
import struct
import subprocess
from pathlib import Path

import asyncssh
import pytest
from pydantic import ValidationError

from tests.support.servers.sshd import SshServer
from tests.support.ssh import get_shared_sshd, make_ssh_settings
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError, TaskFailedError, UnavailableError
from warrener.fs.secrets import read_secret
from warrener.ssh.connections import SshConnectionPool
from warrener.worker.targets import create_provider
from warrener_plugins.hpc.providers import SshTargetProvider
from warrener_plugins.hpc.remote import diagnostics
from warrener_services.cli.host_keys import OfferedHostKey, pin_host_key, verify_and_pin_host_key

OTHER_KEY = asyncssh.generate_private_key("ssh-ed25519")


@pytest.fixture
def ssh(sshd: SshServer, tmp_path: Path) -> Path:
    return shutil.copytree(sshd.client, tmp_path / "ssh")


def fingerprint() -> str:
    command = ["ssh-keygen", "-l", "-f", get_shared_sshd().directory / "host_key.pub"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[1]


async def log_in(provider: SshTargetProvider) -> None:
    (await provider.build_connector(module=diagnostics.__name__)()).close()


@pytest.mark.parametrize("is_hashed", [False, True])
async def test_changed_host_key_blocks_logins_until_admin_verifies_it(
    sshd: SshServer, ssh: Path, is_hashed: bool
) -> None:
    known, old, settings = (
        ssh / "known_hosts",
        OTHER_KEY.export_public_key().decode(),
        make_ssh_settings(ssh.parent, ssh=ssh),
    )
    known.write_text(f"127.0.0.1 {old}[127.0.0.1]:{sshd.port} {old}")
    if is_hashed:
        subprocess.run(["ssh-keygen", "-H", "-f", known], capture_output=True, check=True)
    other, its = known.read_text().splitlines()
    async with create_provider(settings) as provider:
        for given, description in (
            ("", "without a terminal"),
            (OTHER_KEY.get_fingerprint(), "does not match --fingerprint"),
        ):
            with pytest.raises(InvalidRequestError, match=description):
                await asyncio.to_thread(verify_and_pin_host_key, settings, "", given)
            with pytest.raises(UnavailableError, match=f"`warrener admin targets trust 127.0.0.1:{sshd.port}`"):
                await log_in(provider)
        for _ in range(2):
            await asyncio.to_thread(verify_and_pin_host_key, settings, "", fingerprint())
        await log_in(provider)
    assert known.read_text().splitlines()[:-1] == [other, f"# {its}"]


async def test_host_key_is_pinned_under_real_name_of_alias(sshd: SshServer, ssh: Path) -> None:
    (ssh / "known_hosts").unlink()
    (ssh / "config").write_text(f"Host hpc\n  HostName 127.0.0.1\n  Port {sshd.port}\n")
    settings = make_ssh_settings(ssh.parent, ssh=ssh, target=f"ssh://hpc{ssh.parent}/there")
    await asyncio.to_thread(verify_and_pin_host_key, settings, "hpc", fingerprint())
    async with create_provider(settings) as provider:
        await log_in(provider)


async def test_secret_key_is_used_exclusively_and_can_be_rotated_without_restart(ssh: Path) -> None:
    key = ssh.parent / "secrets/hpc/key"
    key.parent.mkdir(parents=True)
    async with create_provider(make_ssh_settings(ssh.parent, ssh=ssh, ssh_key="secret://hpc/key")) as provider:
        for data, mode, description in (
            (b"canary", 0o644, "chmod 600"), (b"canary", 0o600, "Load key"),
            (OTHER_KEY.export_private_key(), 0o600, f"Permission denied.*renew the key in {key}"),
        ):  # fmt: skip
            key.write_bytes(data)
            key.chmod(mode)
            with pytest.raises(UnavailableError, match=description):
                await log_in(provider)
        (ssh / "id_ed25519").rename(key)
        await log_in(provider)
    with pytest.raises(TaskFailedError):
        read_secret("secret://hpc/key", key.parent.parent, Path())  # A job must not be able to read the key.


@pytest.mark.parametrize("key", ["secret://key", "secret://./key", "secret://a/../key", "/etc/key", "secret://a/"])
def test_key_path_accessible_to_jobs_is_rejected(key: str) -> None:
    with pytest.raises(ValidationError, match="write secret://DIRECTORY/NAME"):
        Settings(ssh_key=key)


async def test_logins_are_throttled_after_repeated_disconnects(sshd: SshServer, ssh: Path) -> None:
    hosts, host = SshConnectionPool(ssh), ("127.0.0.1", sshd.port)
    for _ in range(10):
        await hosts.start_process(host, "true")
        await hosts.close()
    with pytest.raises(UnavailableError, match="keeps closing the connection"):
        await hosts.start_process(host, "true")


async def test_account_worker_logs_in_only_as_its_account(ssh: Path) -> None:
    async with create_provider(
        make_ssh_settings(ssh.parent, target_name="hpc", account="no-such-user", ssh=ssh)
    ) as provider:
        with pytest.raises(UnavailableError, match="cannot log in to no-such-user@"):
            await log_in(provider)


async def test_logins_are_throttled_after_repeated_connection_resets(ssh: Path) -> None:
    def reset(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()

    async with await asyncio.start_server(reset, "127.0.0.1") as server:
        hosts = SshConnectionPool(ssh)
        for description in ["cannot be reached"] * 10 + ["keeps closing the connection"]:
            with pytest.raises(UnavailableError, match=description):
                await hosts.start_process(server.sockets[0].getsockname(), "true")


def test_other_hosts_on_same_known_hosts_line_stay_pinned(tmp_path: Path) -> None:
    (tmp_path / "known_hosts").write_text("login1,dtn ssh-ed25519 old\n")
    pin_host_key(OfferedHostKey("login1", "ssh-ed25519 new", "", (), tmp_path / "known_hosts"))
    assert (tmp_path / "known_hosts").read_text() == "dtn ssh-ed25519 old\nlogin1 ssh-ed25519 new\n"
