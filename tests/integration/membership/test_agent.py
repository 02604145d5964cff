"""Serf agents that Warrener supervises: joining, restarting, error reporting and leaving."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import stat
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

import pytest
from structlog.testing import capture_logs

from tests.support.servers.process import find_free_port
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, MembershipUnavailableError
from warrener.membership.base import ClusterMembership, GossipMember, MemberStatus
from warrener.membership.factory import open_membership
from warrener.membership.serf.agent import SerfAgentSupervisor, SerfAgentTimeouts, run_agent, run_configured_agent
from warrener.membership.serf.agent_config import GossipAddress, SerfAgentConfig, parse_seed
from warrener.messages.signing import create_keys

pytestmark = pytest.mark.serf

KEY, OTHER_KEY = b"k" * 32, b"o" * 32
QUICK = SerfAgentTimeouts(
    check_interval_s=0.2, response_timeout_s=0.3, rejoin_interval_s=0.5, initial_backoff_s=0.05, max_backoff_s=0.2
)


def make_config(
    directory: Path, host: str = "hare", *, key: bytes = KEY, seeds: tuple[str, ...] = (), port: int = 0
) -> SerfAgentConfig:
    return SerfAgentConfig(
        GossipAddress("127.0.0.1", port or find_free_port()), host, directory, key, seeds, profile="local"
    )


def get_address(agent: SerfAgentSupervisor) -> str:
    return str(agent.config.bind)


@asynccontextmanager
async def connect_membership(url: str) -> AsyncIterator[ClusterMembership]:
    membership = open_membership(url)
    try:
        yield membership
    finally:
        await membership.close()


async def wait_for_status(
    membership: ClusterMembership, name: str, status: MemberStatus, *, within_s: float = 20.0
) -> None:
    def seen(members: Iterable[GossipMember]) -> bool:
        return any(member.name == name and member.status is status for member in members)

    await wait_until(membership.list_members, seen, ignore=MembershipUnavailableError, timeout_s=within_s)


async def list_alive_members(membership: ClusterMembership) -> set[str]:
    try:
        return {member.name for member in await membership.list_members() if member.status is MemberStatus.ALIVE}
    except MembershipUnavailableError:
        return set()


def get_agent_pid(agent: SerfAgentSupervisor) -> int:
    return int((agent.directory.path / "pid").read_text())


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


async def test_two_agents_join_and_one_leaves_gracefully(tmp_path):
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(run_agent(make_config(tmp_path / "1", "hare"), timeouts=QUICK))
        membership = await stack.enter_async_context(connect_membership(first.url))
        async with run_agent(
            make_config(tmp_path / "2", "Do.e", seeds=(get_address(first),)), timeouts=QUICK
        ) as second:
            assert second.name.startswith("Do-e-")
            await wait_for_status(membership, second.name, MemberStatus.ALIVE)
            assert await membership.get_local_name() == first.name
        await wait_for_status(membership, second.name, MemberStatus.LEFT)
        assert not is_running(get_agent_pid(second))


async def test_agent_files_are_private_and_config_has_no_event_handlers(tmp_path):
    async with run_agent(make_config(tmp_path / "agent"), timeouts=QUICK) as agent:
        directory = agent.directory.path
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700
        for name, mode in {"agent.json": 0o600, "url": 0o640, "name": 0o600}.items():
            assert stat.S_IMODE((directory / name).stat().st_mode) == mode
        settings = json.loads((directory / "agent.json").read_text())
        assert settings["rpc_addr"].startswith("127.0.0.1:")
        assert len(settings["rpc_auth"]) >= 16
        assert settings["event_handlers"] == []
        assert settings["rejoin_after_leave"]
        assert settings["leave_on_terminate"]
        command = Path(f"/proc/{get_agent_pid(agent)}/cmdline").read_bytes()
        assert settings["rpc_auth"].encode() not in command
        assert settings["encrypt_key"].encode() not in command


async def test_dead_agent_is_restarted_with_same_member_name(tmp_path):
    async with (
        run_agent(make_config(tmp_path / "agent"), timeouts=QUICK) as agent,
        connect_membership(agent.url) as membership,
    ):
        before, name = get_agent_pid(agent), agent.name
        os.kill(before, signal.SIGKILL)
        await wait_until(lambda: get_agent_pid(agent) != before)
        await wait_for_status(membership, name, MemberStatus.ALIVE)
        assert await membership.get_local_name() == name


async def test_labels_from_serf_command_survive_restart_and_oversized_tag(tmp_path):
    def set_tag(tag: str) -> int:
        script = f". {tmp_path}/agent/env && serf tags -set {tag}"
        return subprocess.run(["sh", "-c", script], capture_output=True, check=False).returncode

    async with run_agent(make_config(tmp_path / "agent"), timeouts=QUICK):
        assert await asyncio.to_thread(set_tag, "cuda=12.4") == 0
        assert await asyncio.to_thread(set_tag, "load=9") == 0
        assert await asyncio.to_thread(set_tag, "large=" + "x" * 600) == 1
    async with (
        run_agent(make_config(tmp_path / "agent"), timeouts=QUICK) as agent,
        connect_membership(agent.url) as membership,
    ):
        assert await membership.get_local_tags() == {"cuda": "12.4"}


async def test_unresponsive_agent_is_restarted(tmp_path):
    async with (
        run_agent(make_config(tmp_path / "agent"), timeouts=QUICK) as agent,
        connect_membership(agent.url) as membership,
    ):
        frozen = get_agent_pid(agent)
        os.kill(frozen, signal.SIGSTOP)
        await wait_until(lambda: get_agent_pid(agent) != frozen)
        await wait_for_status(membership, agent.name, MemberStatus.ALIVE)
        assert not is_running(frozen)


async def test_unreachable_seed_is_logged_once_and_joined_later(tmp_path):
    seed = make_config(tmp_path / "seed", "late")
    with capture_logs() as logs:
        async with run_agent(make_config(tmp_path / "1", seeds=(str(seed.bind),)), timeouts=QUICK) as agent:
            await wait_until(lambda: f"the seed {seed.bind} does not respond (connection refused)" in str(logs))
            async with run_agent(seed, timeouts=QUICK) as late, connect_membership(agent.url) as membership:
                await wait_for_status(membership, late.name, MemberStatus.ALIVE)
    text = [line for line in logs if line.get("problem") == "seed"]
    assert len(text) == 1, "said once, not at every try"


async def test_key_mismatch_is_logged_on_both_sides(tmp_path):
    with capture_logs() as logs:
        async with (
            run_agent(make_config(tmp_path / "1"), timeouts=QUICK) as agent,
            run_agent(make_config(tmp_path / "2", key=OTHER_KEY, seeds=(get_address(agent),)), timeouts=QUICK),
        ):
            for problem in ("key", "foreign-agent"):
                await wait_until(lambda problem=problem: any(line.get("problem") == problem for line in logs))
    assert "WARRENER_GOSSIP_KEY" in str(logs)
    assert KEY.hex() not in str(logs)


async def test_port_in_use_is_logged_and_bound_once_free(tmp_path):
    config = make_config(tmp_path / "agent")
    with socket.socket() as holder, capture_logs() as logs:
        holder.bind((config.bind.host, config.bind.port))
        holder.listen()
        starting = asyncio.create_task(run_until_ready(config))
        await wait_until(lambda: f"another process is listening on {config.bind}" in str(logs))
        assert not starting.done()
        holder.close()
        async with asyncio.timeout(20):
            await starting


async def run_until_ready(config: SerfAgentConfig) -> None:
    async with run_agent(config, timeouts=QUICK) as agent:
        await agent.ready.wait()


@pytest.mark.slow
async def test_name_conflict_makes_members_choose_new_names(tmp_path):
    first, second = make_config(tmp_path / "1"), make_config(tmp_path / "2")
    for one in (first, second):
        one.directory.mkdir()
        (one.directory / "name").write_text("hare-000000\n")
    with capture_logs() as logs:
        async with AsyncExitStack() as stack:
            one = await stack.enter_async_context(run_agent(first, timeouts=QUICK))
            seeded = SerfAgentConfig(second.bind, "hare", second.directory, KEY, (get_address(one),), profile="local")
            two = await stack.enter_async_context(run_agent(seeded, timeouts=QUICK))
            membership = await stack.enter_async_context(connect_membership(two.url))
            # Both agents choose new names, but not at the same time.
            await wait_until(
                lambda: list_alive_members(membership),
                lambda names: len({one.name, two.name} & names) == 2,
                timeout_s=60,
            )
    assert "has the same name as this one, perhaps" in str(logs)


@pytest.mark.slow
async def test_agent_dies_with_its_parent_process(tmp_path):
    code = (
        "import asyncio, sys; from pathlib import Path\n"
        "from warrener.membership.serf.agent import *; from warrener.membership.serf.agent_config import *\n"
        "async def main():\n"
        "    there = SerfAgentConfig(GossipAddress('127.0.0.1', int(sys.argv[2])), 'hare',"
        " Path(sys.argv[1]), "
        "b'k' * 32)\n"
        "    async with run_agent(there):\n"
        "        print('ready', flush=True)\n"
        "        await asyncio.sleep(60)\n"
        "asyncio.run(main())\n"
    )
    program = subprocess.Popen(
        [sys.executable, "-c", code, tmp_path / "agent", str(find_free_port())], stdout=subprocess.PIPE, text=True
    )
    with program:
        try:
            assert program.stdout is not None
            while "ready" not in (line := await asyncio.to_thread(program.stdout.readline)):
                assert line, "the program ended"
            pid = int((tmp_path / "agent/pid").read_text())
            assert is_running(pid)
        finally:
            program.kill()
    await wait_until(lambda: not is_running(pid))


async def test_leftover_agent_is_killed_on_next_start(tmp_path, monkeypatch):
    monkeypatch.setattr("warrener.membership.serf.agent._build_pdeathsig_prefix", list)
    there = make_config(tmp_path / "agent")
    there.directory.mkdir()
    config = there.directory / "agent.json"
    config.write_text(
        json.dumps({"node_name": "left", "bind": str(there.bind), "rpc_addr": f"127.0.0.1:{find_free_port()}"})
    )
    left = subprocess.Popen(["serf", "agent", f"-config-file={config}"], stdout=subprocess.DEVNULL)
    try:
        await wait_until(lambda: b"serf" in Path(f"/proc/{left.pid}/cmdline").read_bytes())
        (there.directory / "pid").write_text(str(left.pid))
        async with run_agent(there, timeouts=QUICK) as agent:
            await agent.ready.wait()
            assert left.wait(10) == -signal.SIGKILL
    finally:
        left.kill()
        left.wait()


async def test_second_agent_in_same_directory_is_rejected(tmp_path):
    async with run_agent(make_config(tmp_path / "agent"), timeouts=QUICK):
        with pytest.raises(InvalidSettingsError, match="WARRENER_GOSSIP=agent://"):
            async with run_agent(make_config(tmp_path / "agent"), timeouts=QUICK):
                pass


async def test_agent_is_started_from_settings(tmp_path):
    create_keys(tmp_path / "keys")
    agent_settings = Settings(state=tmp_path, agent=f"localhost:{find_free_port()}", host="doe")
    async with run_configured_agent(agent_settings) as settings:
        assert settings.gossip == f"agent://{tmp_path}/agent"
        assert settings.stop_timeout < agent_settings.stop_timeout
        async with connect_membership(settings.gossip) as membership:
            assert str(await membership.get_local_name()).startswith("doe-")
            assert await membership.get_local_tags() == {"site": "local"}
    async with connect_membership(settings.gossip) as membership:
        with pytest.raises(MembershipUnavailableError, match="there is no Serf agent in"):
            await membership.get_local_name()
    async with run_configured_agent(Settings(state=tmp_path)) as settings:
        assert settings.gossip == "static://"


@pytest.mark.parametrize(
    ("wrong", "part"),
    [
        ({"gossip": "serf://127.0.0.1:7373"}, "WARRENER_AGENT and WARRENER_GOSSIP are both set"),
        ({"agent": "127.0.0.1:99999"}, "WARRENER_AGENT: '127.0.0.1:99999' is not a valid address"),
        ({"agent": "no-such-host.invalid:1"}, "WARRENER_AGENT: cannot resolve no-such-host.invalid"),
        ({"seeds": (":1",)}, "WARRENER_SEEDS: ':1' is not a valid address"),
        (
            {"gossip_key": Path("/nowhere/gossip.key")},
            "there is no /nowhere/gossip.key; create the installation's keys",
        ),
    ],
)
async def test_invalid_settings_are_reported(tmp_path, wrong, part):
    create_keys(tmp_path / "keys")
    with pytest.raises(InvalidSettingsError, match=part):
        async with run_configured_agent(Settings(state=tmp_path, **{"agent": "127.0.0.1:7946", **wrong})):
            pass


async def test_missing_serf_binary_is_reported(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(InvalidSettingsError, match="apt-get install serf"):
        async with run_agent(make_config(tmp_path / "agent")):
            pass


def test_seeds_are_parsed_with_and_without_ports():
    assert [parse_seed(text) for text in ("node", "node:1", "10.0.0.1", "[::1]:5", "[::1]", "::1")] == [
        "node:7946", "node:1", "10.0.0.1:7946", "[::1]:5", "[::1]:7946", "[::1]:7946",
    ]  # fmt: skip


def test_member_name_is_stable_per_directory_and_host(tmp_path):
    from warrener.membership.serf.agent_dir import SerfAgentDirectory

    directory = SerfAgentDirectory(tmp_path)
    name = directory.get_member_name("hare", Random(1))
    assert directory.get_member_name("hare", Random(2)) == name
    assert directory.get_member_name("doe", Random(2)).startswith("doe-")


async def test_doctor_checks_supervised_agent(tmp_path, monkeypatch):
    from warrener.core.doctor_findings import DoctorCheckStatus
    from warrener_services.cli.doctor import membership as doctor

    settings = Settings(state=tmp_path, agent=f"127.0.0.1:{find_free_port()}", agent_profile="local")
    (unready,) = await doctor.check_membership(settings)
    assert unready.status is DoctorCheckStatus.FAULT
    assert "gossip.key" in unready.message
    create_keys(tmp_path / "keys")
    (pending,) = await doctor.check_membership(settings)
    assert "no service has run an agent" in pending.message
    async with run_configured_agent(settings):
        well, *_ = await doctor.check_membership(settings)
        assert well.status is DoctorCheckStatus.OK
    (gone,) = await doctor.check_membership(settings)
    assert gone.status is DoctorCheckStatus.FAULT
    monkeypatch.setenv("PATH", str(tmp_path))
    (no_serf,) = await doctor.check_membership(settings)
    assert "apt-get install serf" in no_serf.message
