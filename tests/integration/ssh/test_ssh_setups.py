"""Wherever `ssh HOST` works, jobs and staging work too. Where it does not, Warrener says why and avoids a ban."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import structlog
from structlog.testing import capture_logs

from tests.support.servers.process import list_descendants
from tests.support.servers.slurm import SlurmServer
from tests.support.ssh_site import PASSWORD, SshSite, write_script
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailedError, UnavailableError
from warrener.files.transfers.registry import TransferRegistry
from warrener.ssh.connections import LoginRequiredError, SshConnectionPool
from warrener.worker.targets import create_provider
from warrener_services.cli.doctor.targets import check_target
from warrener_services.cli.host_keys import verify_and_pin_host_key

pytestmark = [pytest.mark.ssh, pytest.mark.root]

LOGIN = f"{sys.executable} -m warrener_services.cli admin targets login Hpc"
FAILURE = "authenticating user"
"""sshd logs this once for each connection that ends without a login."""
JUMP = "Host Hpc\nProxyJump bastion"
MASTER = "ControlMaster auto\nControlPath ${SSH_AUTH_SOCK}-%r\nControlPersist 10m"
USE_AGENT = f"ssh-keygen -p -P '' -N {PASSWORD} -f id_ed25519; ssh-add id_ed25519"
NEW_KEY = "ssh-keygen -q -t ed25519 -N '' -f"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SshSite]:
    with patch.dict(os.environ), SshSite(tmp_path, os.environ) as site:
        (site.home / "a file").write_text("data")
        write_script(site.home / "tools/tool", "echo found")
        yield site


def make_settings(site: SshSite, **more: Any) -> Settings:
    return Settings(**{"state": site.directory / "state", "target": f"ssh://Hpc{site.home}/my jobs", **more})


async def run_remotely(site: SshSite, script: str = "echo works", **more: Any) -> str:
    async with create_provider(make_settings(site, **more)) as provider:
        result = await provider.run_command(["sh", "-c", script])
    return (result.stdout + result.stderr).strip()


async def fetch(site: SshSite, prefix: str = "sftp://Hpc", **more: Any) -> str:
    url = f"{prefix}{site.home}/a%20file"
    more.setdefault("stage_hosts", "Hpc")
    async with TransferRegistry(make_settings(site, **more)) as transfers, transfers.get_for_url(url).open(url) as file:
        return b"".join([chunk async for chunk in file.read(0)]).decode()


@dataclass
class Setup:
    """The user's configuration, what the user runs in ~/.ssh, the server, and how many logins Warrener may need."""

    config: str = ""
    script: str = ""
    server: dict[str, str] = field(default_factory=dict)
    shell: str = "bash"
    needs_password: bool = False
    logins: int = 1
    plain: str = "ssh Hpc echo works"


SETUPS = {
    "agent": Setup(script=USE_AGENT),
    "certificate": Setup(
        script=f"{NEW_KEY} ca; ssh-keygen -s ca -I ada -n ada id_ed25519.pub; "
        "echo cert-authority $(cat ca.pub) >$REMOTE/sshd/authorized_keys"
    ),
    "identity file": Setup("IdentityFile ~/.ssh/hpc_key", f"mv id_ed25519 hpc_key; {NEW_KEY} id_ed25519"),
    "jump host": Setup(JUMP, logins=2),
    "proxy command": Setup("Host Hpc\nProxyCommand ssh -W %h:%p bastion", logins=2),
    "include and match": Setup(
        "IgnoreUnknown UseKeychain\nUseKeychain yes\nInclude extra",
        r"mv id_ed25519 key; printf 'Match originalhost Hpc exec true\nIdentityFile ~/.ssh/key\n' >extra",
    ),
    "interactive options": Setup(
        "RequestTTY force\nRemoteCommand echo works\nPermitLocalCommand yes\nLocalCommand echo local\n"
        "LogLevel QUIET\nStdinNull yes\nExitOnForwardFailure yes\nLocalForward ${SSH_AUTH_SOCK}-forward 127.0.0.1:1",
        plain="ssh Hpc",  # This leaves the socket behind, so that a second forwarding would fail.
    ),
    "one session": Setup(server={"MaxSessions": "1"}, logins=2),
    "noisy start files": Setup(
        script=r"""echo 'seq 3000; seq 9 >&2; printf "\377"' >$REMOTE/.bashrc; echo 'read it' >>$REMOTE/.profile""",
        server={"Subsystem": "sftp /usr/lib/openssh/sftp-server", "Banner": "/etc/os-release"},
    ),
    "shell options and a missing TMPDIR": Setup(script="echo 'set -uC; export SHELLOPTS TMPDIR=/no' >$REMOTE/.bashrc"),
    "profile starts another shell": Setup(script="echo exec sh >>$REMOTE/.profile"),
    "tcsh": Setup(script="echo 'set path = (~/tools $path)' >$REMOTE/.login", shell="tcsh"),
    "fish": Setup(
        script="cd $REMOTE; mkdir -p .config/fish; "
        "echo 'status is-login; and set -p PATH ~/tools' >.config/fish/config.fish",
        shell="fish",
    ),
    "two factors and a master": Setup(MASTER, needs_password=True, logins=0),
    "two factors, a master and a jump host": Setup(f"{JUMP}\n{MASTER}", needs_password=True, logins=0),
}


@pytest.mark.parametrize("setup", SETUPS.values(), ids=list(SETUPS))
async def test_jobs_and_staging_work_wherever_ssh_works(site: SshSite, setup: Setup) -> None:
    site.config, site.server_config, site.shell = setup.config, dict(setup.server), setup.shell
    if setup.needs_password:
        site.require_password()
    (site.home / ".profile").write_text("PATH=$HOME/tools:$PATH\n")
    site.start()
    site.start_agent()
    assert "works" in site.run(f"{setup.script}\n{setup.plain}")
    before = site.count_in_log("Accepted ")
    async with create_provider(make_settings(site)) as provider:
        assert (await provider.run_command(["tool"])).stdout == "found\n"
        assert await fetch(site) == "data"
        assert site.count_in_log("Accepted ") - before == setup.logins
        assert await fetch(site, "scp://Hpc") == "data"
    assert site.count_in_log(FAILURE) == 0
    if MASTER in setup.config:
        site.run("ssh -O check Hpc")


async def test_jump_host_is_trusted_and_used_with_files_of_shared_worker(site: SshSite) -> None:
    site.config = f"{JUMP}\nHostKeyAlias inner"
    site.start()
    fingerprint = site.run("rm known_hosts; ssh-keygen -lf $REMOTE/sshd/host_key").split()[1]
    shared = {"ssh": site.ssh_dir.rename(site.directory / "worker's [ssh] 100%"), "broker": "amqp://127.0.0.1"}
    with pytest.raises(UnavailableError, match="targets trust bastion"):
        await asyncio.to_thread(verify_and_pin_host_key, make_settings(site, **shared), "", fingerprint)
    for name in ("bastion", "Hpc"):
        await asyncio.to_thread(verify_and_pin_host_key, make_settings(site, **shared), name, fingerprint)
    assert await run_remotely(site, **shared) == "works"


@pytest.mark.parametrize("config", ["", JUMP], ids=["direct", "jump host"])
async def test_all_services_fail_one_login_together_and_resume_after_named_command(site: SshSite, config: str) -> None:
    site.config = config
    site.require_password()
    site.start()
    for error in await asyncio.gather(run_remotely(site), run_remotely(site), fetch(site), return_exceptions=True):
        assert "password" in str(error)
        assert "`warrener admin targets login Hpc`" in str(error)
    assert "targets login Hpc" in site.run(f"! WARRENER_TARGET=ssh://Hpc/x {LOGIN.replace('login Hpc', 'check')}")
    assert (site.count_in_log(FAILURE), site.count_in_log("Failed password")) == (1, 0)
    assert "Logged in" in site.run(LOGIN)
    assert (await run_remotely(site), await fetch(site)) == ("works", "data")


@pytest.mark.parametrize(("config", "codes"), [("", ["111"]), (JUMP, ["111", "222"])], ids=["direct", "jump host"])
async def test_login_with_one_time_code_outlives_its_terminal(site: SshSite, config: str, codes: list[str]) -> None:
    site.config = config
    site.require_one_time_code(*codes)
    site.start()
    with pytest.raises(LoginRequiredError, match="`warrener admin targets login Hpc`"):
        await run_remotely(site)
    assert "Logged in" in site.run_on_terminal(LOGIN, "mistyped", *codes)
    assert (await run_remotely(site), await fetch(site)) == ("works", "data")
    assert "Logged in" in site.run_on_terminal(LOGIN)
    assert (site.count_in_log("Accepted keyboard-interactive"), site.count_in_log(FAILURE)) == (len(codes), 1)


def test_ctrl_c_at_the_prompt_ends_the_login_without_sending_a_code(site: SshSite) -> None:
    site.require_one_time_code("")
    site.start()
    assert "ssh could not log in" in site.run_on_terminal(LOGIN, "\x03")
    assert (site.directory / "code-").exists()


async def test_key_added_to_agent_is_tried_immediately(site: SshSite) -> None:
    site.start()
    site.start_agent()
    site.run(f"{USE_AGENT}; ssh-add -D")
    with pytest.raises(LoginRequiredError, match=r"Permission denied \(publickey"):
        await run_remotely(site)
    site.run("ssh-add id_ed25519")
    assert await run_remotely(site) == "works"


async def test_shared_server_uses_neither_keys_nor_agent_nor_connections_of_its_user(site: SshSite) -> None:
    site.start()
    site.start_agent()
    site.run("ssh-add id_ed25519; mkdir -p ../../state/ssh; cp config known_hosts ../../state/ssh")
    async with create_provider(make_settings(site)) as provider:
        await provider.run_command(["true"])
        with pytest.raises(TaskFailedError, match="WARRENER_STAGE_SFTP"):
            await fetch(site, broker="amqp://127.0.0.1")
        with pytest.raises(TaskFailedError, match="Permission denied"):
            await fetch(site, "sftp://HPC", broker="amqp://127.0.0.1", stage_sftp="Hpc/")


async def test_host_named_by_workflow_passes_address_and_host_key_checks(site: SshSite) -> None:
    site.config = "StrictHostKeyChecking no\nHost 192.0.2.1\nHostName 127.0.0.1\nHost far\nProxyJump bastion"
    site.start()
    for host, problem in (("192.0.2.1", "127.0.0.1, which is not public"), ("far", "behind a proxy")):
        with pytest.raises(TaskFailedError, match=problem):
            await fetch(site, f"sftp://{host}")
    assert await fetch(site, "sftp://bastion", stage_hosts="bastion") == "data"
    (site.ssh_dir / "known_hosts").unlink()
    with pytest.raises(TaskFailedError, match="Host key verification failed"):
        await fetch(site, "sftp://bastion", stage_hosts="bastion")


@pytest.mark.parametrize("text", ["-oProxyCommand=false", "-V", "a b", "a`id`", "a;b", "$(id)", "a\n", "a%h", "a'"])
async def test_host_or_user_is_never_an_option_or_shell_code(text: str, tmp_path: Path) -> None:
    for user, host in ((text, "127.0.0.1"), ("", text)):
        with pytest.raises(UnavailableError, match="is not a valid SSH"):
            await SshConnectionPool(tmp_path, user=user).start_process((host, 1), "true")


async def test_startup_lines_run_before_python_and_newer_python_is_found(site: SshSite) -> None:
    write_script(site.home / "old/python3", "exit 1")
    (site.home / "tools/special").symlink_to(site.account.python.resolve())
    (site.home / ".profile").write_text("PATH=~/old:$PATH; module() { false; PATH=~/$2:$PATH; }; export -f module")
    site.start()
    assert await run_remotely(site, "command -v python3") == f"{site.home}/old/python3"
    init = "echo 'it\\c' \"is 100% noisy!\"; cat\nmodule load tools\n[ -e nothing ] && exit"
    assert await run_remotely(site, "tool", target_init=init, target_python="special") == "found"
    with pytest.raises(UnavailableError, match=r"modul: command not found.*failed at: modul load"):
        await run_remotely(site, target_init="modul load\ntrue")
    with pytest.raises(UnavailableError, match=r"special: not found.*WARRENER_TARGET_PYTHON"):
        await run_remotely(site, target_python="special")


async def test_connection_closes_after_its_worker_is_killed(site: SshSite) -> None:
    site.start()
    (site.ssh_dir / "worker.py").write_text(
        "import asyncio, os\nfrom warrener.ssh import connections\nconnections._UNATTENDED_IDLE_S = 3\n"
        "async def main():\n"
        "    await connections.SshConnectionPool(None).start_process(('Hpc', None), 'cat')\n"
        "    os.kill(os.getpid(), 9)\n"
        "asyncio.run(main())"
    )
    site.run(f"{sys.executable} worker.py || [ $? = 137 ]")
    await wait_until(lambda: not list_descendants(site.server.process.pid))


async def test_slurm_of_login_shell_is_found_and_log_of_helper_reaches_worker(
    site: SshSite, slurm: SlurmServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_plugins.hpc.remote.ssh.log", structlog.get_logger())  # A used logger may be cached.
    # The submission succeeds, but its confirmation is lost.
    lost = "echo 'sbatch: error: Socket timed out on send/recv operation' >&2; exit 1"
    write_script(site.home / "tools/sbatch", f'/usr/bin/sbatch "$@" >/dev/null; {lost}')
    (site.home / ".profile").write_text(f"export PATH=~/tools:$PATH SLURM_CONF={slurm.env['SLURM_CONF']}")
    site.start()
    settings = make_settings(site, target=f"slurm+ssh://Hpc{site.home}/my jobs")
    with capture_logs() as entries:
        findings = [finding async for finding in check_target(settings, job_timeout_s=60)]
    assert "it ran on" in findings[-1].message
    (entry,) = (entry for entry in entries if "submission is unconfirmed" in entry["event"])
    assert (entry["log_level"], entry["remote_host"]) == ("warning", "Hpc")
    assert "Socket timed out" in entry["details"]["reason"]


async def test_connection_that_hangs_is_reported(site: SshSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener_plugins.hpc.remote.target._STALL_AFTER_S", 0.01)
    site.start()
    async with create_provider(make_settings(site)) as provider:
        store = provider.get_failover_store(await provider.create_target())
        assert store is not None
        assert await store.acquire(1)
        for pid in (frozen := list_descendants(site.server.process.pid)):
            os.kill(pid, signal.SIGSTOP)
        renewal = asyncio.create_task(store.write_active_record(""))
        await wait_until(lambda: "Hpc does not respond" in provider.connection_error)
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
        await renewal
        assert not provider.connection_error
