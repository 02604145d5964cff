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
from tests.support.ssh import behind_ssh, shared_sshd
from warrener.config.settings import Settings
from warrener.core.errors import Refused, TaskFailed, Unavailable
from warrener.fs.secrets import fetch
from warrener.ssh.connections import SshHosts
from warrener.ssh.known_hosts import OfferedKey, pin
from warrener_services.cli.doctor.targets.probe import SURVEY
from warrener_services.cli.host_keys import compare_and_pin
from warrener_services.job_submission.target_factory import JobsPlace

STRANGE = asyncssh.generate_private_key("ssh-ed25519")


@pytest.fixture
def ssh(sshd: SshServer, tmp_path: Path) -> Path:
    return shutil.copytree(sshd.client, tmp_path / "ssh")


def fingerprint() -> str:
    told = ["ssh-keygen", "-l", "-f", shared_sshd().folder / "host_key.pub"]
    return subprocess.run(told, capture_output=True, text=True, check=True).stdout.split()[1]


async def log_in(place: JobsPlace) -> None:
    (await place.way(program=SURVEY)()).close()


@pytest.mark.parametrize("is_hashed", [False, True])
async def test_a_changed_host_key_stops_logins_until_an_admin_has_compared_it(
    sshd: SshServer, ssh: Path, is_hashed: bool
) -> None:
    known, old, settings = ssh / "known_hosts", STRANGE.export_public_key().decode(), behind_ssh(ssh.parent, ssh=ssh)
    known.write_text(f"127.0.0.1 {old}[127.0.0.1]:{sshd.port} {old}")
    if is_hashed:
        subprocess.run(["ssh-keygen", "-H", "-f", known], capture_output=True, check=True)
    other, its = known.read_text().splitlines()
    async with JobsPlace(settings) as place:
        for given, says in (("", "no terminal"), (STRANGE.get_fingerprint(), "not the key that you expect")):
            with pytest.raises(Refused, match=says):
                await asyncio.to_thread(compare_and_pin, settings, "", given)
            with pytest.raises(Unavailable, match=f"`warrener targets trust 127.0.0.1:{sshd.port}`"):
                await log_in(place)
        for _ in range(2):
            await asyncio.to_thread(compare_and_pin, settings, "", fingerprint())
        await log_in(place)
    assert known.read_text().splitlines()[:-1] == [other, f"# {its}"]


async def test_a_host_is_pinned_under_the_name_that_its_alias_stands_for(sshd: SshServer, ssh: Path) -> None:
    (ssh / "known_hosts").unlink()
    (ssh / "config").write_text(f"Host hpc\n  HostName 127.0.0.1\n  Port {sshd.port}\n")
    settings = behind_ssh(ssh.parent, ssh=ssh, jobs_at=f"ssh://hpc{ssh.parent}/there")
    await asyncio.to_thread(compare_and_pin, settings, "hpc", fingerprint())
    async with JobsPlace(settings) as place:
        await log_in(place)


async def test_a_secret_key_is_the_only_one_and_can_be_renewed_while_its_worker_runs(ssh: Path) -> None:
    key = ssh.parent / "secrets/hpc/key"
    key.parent.mkdir(parents=True)
    async with JobsPlace(behind_ssh(ssh.parent, ssh=ssh, ssh_key="secret://hpc/key")) as place:
        for data, mode, says in (
            (b"canary", 0o644, "chmod 600"), (b"canary", 0o600, "is no private key"),
            (STRANGE.export_private_key(), 0o600, f"refuses our login; renew {key}"),
        ):  # fmt: skip
            key.write_bytes(data)
            key.chmod(mode)
            with pytest.raises(Unavailable, match=says):
                await log_in(place)
        (ssh / "id_ed25519").rename(key)
        await log_in(place)
    with pytest.raises(TaskFailed):
        fetch("secret://hpc/key", key.parent.parent)  # as a job would


@pytest.mark.parametrize("key", ["secret://key", "secret://./key", "secret://a/../key", "/etc/key", "secret://a/"])
def test_a_key_that_jobs_could_ask_for_is_refused(key: str) -> None:
    with pytest.raises(ValidationError, match="write secret://FOLDER/NAME"):
        Settings(ssh_key=key)


async def test_a_host_that_keeps_cutting_us_off_gets_no_flood_of_logins(sshd: SshServer, ssh: Path) -> None:
    hosts, host = SshHosts(ssh), ("127.0.0.1", sshd.port)
    for _ in range(10):
        await hosts.connection(host)
        await hosts.close()
    with pytest.raises(Unavailable, match="ends our connections again and again"):
        await hosts.connection(host)


async def test_the_worker_of_an_account_logs_in_as_no_other_user(ssh: Path) -> None:
    async with JobsPlace(behind_ssh(ssh.parent, target="hpc", account="no-such-user")) as place:
        with pytest.raises(Unavailable, match="refuses our login as no-such-user"):
            await log_in(place)


async def test_a_host_that_resets_each_connection_gets_no_flood_either(ssh: Path) -> None:
    def reset(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()

    async with await asyncio.start_server(reset, "127.0.0.1") as server:
        hosts = SshHosts(ssh)
        for says in ["cannot be reached"] * 10 + ["ends our connections again and again"]:
            with pytest.raises(Unavailable, match=says):
                await hosts.connection(server.sockets[0].getsockname())


def test_other_hosts_of_a_line_stay_pinned(tmp_path: Path) -> None:
    (tmp_path / "known_hosts").write_text("login1,dtn ssh-ed25519 old\n")
    pin(tmp_path, OfferedKey("login1", "ssh-ed25519 new", "", ()))
    assert (tmp_path / "known_hosts").read_text() == "dtn ssh-ed25519 old\nlogin1 ssh-ed25519 new\n"
