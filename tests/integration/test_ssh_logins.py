"""Logins at a real sshd: pinned host keys, keys among the secrets, and never so many that we are banned."""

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
from warrener.ssh.known_hosts import OfferedHostKey, pin_host_key
from warrener_services.cli.doctor.targets.probe import PROBE_MODULE
from warrener_services.cli.host_keys import verify_and_pin_host_key
from warrener_services.job_submission.target_factory import TargetFactory

STRANGE = asyncssh.generate_private_key("ssh-ed25519")


@pytest.fixture
def ssh(sshd: SshServer, tmp_path: Path) -> Path:
    return shutil.copytree(sshd.client, tmp_path / "ssh")


def fingerprint() -> str:
    reported = ["ssh-keygen", "-l", "-f", get_shared_sshd().directory / "host_key.pub"]
    return subprocess.run(reported, capture_output=True, text=True, check=True).stdout.split()[1]


async def log_in(location: TargetFactory) -> None:
    (await location.build_connector(program=PROBE_MODULE)()).close()


@pytest.mark.parametrize("is_hashed", [False, True])
async def test_a_changed_host_key_stops_logins_until_an_admin_has_compared_it(
    sshd: SshServer, ssh: Path, is_hashed: bool
) -> None:
    known, old, settings = (
        ssh / "known_hosts",
        STRANGE.export_public_key().decode(),
        make_ssh_settings(ssh.parent, ssh=ssh),
    )
    known.write_text(f"127.0.0.1 {old}[127.0.0.1]:{sshd.port} {old}")
    if is_hashed:
        subprocess.run(["ssh-keygen", "-H", "-f", known], capture_output=True, check=True)
    other, its = known.read_text().splitlines()
    async with TargetFactory(settings) as location:
        for given, description in (("", "no terminal"), (STRANGE.get_fingerprint(), "not the key that you expect")):
            with pytest.raises(InvalidRequestError, match=description):
                await asyncio.to_thread(verify_and_pin_host_key, settings, "", given)
            with pytest.raises(UnavailableError, match=f"`warrener targets trust 127.0.0.1:{sshd.port}`"):
                await log_in(location)
        for _ in range(2):
            await asyncio.to_thread(verify_and_pin_host_key, settings, "", fingerprint())
        await log_in(location)
    assert known.read_text().splitlines()[:-1] == [other, f"# {its}"]


async def test_a_host_is_pinned_under_the_name_that_its_alias_stands_for(sshd: SshServer, ssh: Path) -> None:
    (ssh / "known_hosts").unlink()
    (ssh / "config").write_text(f"Host hpc\n  HostName 127.0.0.1\n  Port {sshd.port}\n")
    settings = make_ssh_settings(ssh.parent, ssh=ssh, jobs_at=f"ssh://hpc{ssh.parent}/there")
    await asyncio.to_thread(verify_and_pin_host_key, settings, "hpc", fingerprint())
    async with TargetFactory(settings) as location:
        await log_in(location)


async def test_a_secret_key_is_the_only_one_and_can_be_renewed_while_its_worker_runs(ssh: Path) -> None:
    key = ssh.parent / "secrets/hpc/key"
    key.parent.mkdir(parents=True)
    async with TargetFactory(make_ssh_settings(ssh.parent, ssh=ssh, ssh_key="secret://hpc/key")) as location:
        for data, mode, description in (
            (b"canary", 0o644, "chmod 600"), (b"canary", 0o600, "is no private key"),
            (STRANGE.export_private_key(), 0o600, f"refuses our login; renew {key}"),
        ):  # fmt: skip
            key.write_bytes(data)
            key.chmod(mode)
            with pytest.raises(UnavailableError, match=description):
                await log_in(location)
        (ssh / "id_ed25519").rename(key)
        await log_in(location)
    with pytest.raises(TaskFailedError):
        read_secret("secret://hpc/key", key.parent.parent)  # as a job would


@pytest.mark.parametrize("key", ["secret://key", "secret://./key", "secret://a/../key", "/etc/key", "secret://a/"])
def test_a_key_that_jobs_could_ask_for_is_refused(key: str) -> None:
    with pytest.raises(ValidationError, match="write secret://FOLDER/NAME"):
        Settings(ssh_key=key)


async def test_a_host_that_keeps_cutting_us_off_gets_no_flood_of_logins(sshd: SshServer, ssh: Path) -> None:
    hosts, host = SshConnectionPool(ssh), ("127.0.0.1", sshd.port)
    for _ in range(10):
        await hosts.get_connection(host)
        await hosts.close()
    with pytest.raises(UnavailableError, match="ends our connections again and again"):
        await hosts.get_connection(host)


async def test_the_worker_of_an_account_logs_in_as_no_other_user(ssh: Path) -> None:
    async with TargetFactory(make_ssh_settings(ssh.parent, target="hpc", account="no-such-user")) as location:
        with pytest.raises(UnavailableError, match="refuses our login as no-such-user"):
            await log_in(location)


async def test_a_host_that_resets_each_connection_gets_no_flood_either(ssh: Path) -> None:
    def reset(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()

    async with await asyncio.start_server(reset, "127.0.0.1") as server:
        hosts = SshConnectionPool(ssh)
        for description in ["cannot be reached"] * 10 + ["ends our connections again and again"]:
            with pytest.raises(UnavailableError, match=description):
                await hosts.get_connection(server.sockets[0].getsockname())


def test_other_hosts_of_a_line_stay_pinned(tmp_path: Path) -> None:
    (tmp_path / "known_hosts").write_text("login1,dtn ssh-ed25519 old\n")
    pin_host_key(tmp_path, OfferedHostKey("login1", "ssh-ed25519 new", "", ()))
    assert (tmp_path / "known_hosts").read_text() == "dtn ssh-ed25519 old\nlogin1 ssh-ed25519 new\n"
