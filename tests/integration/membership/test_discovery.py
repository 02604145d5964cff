"""Discovery: given one member's address, a service gets the signed addresses of broker, database and gateway."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tests.support.servers.process import find_free_port
from tests.support.waiting import wait_until
from warrener.config.settings import Settings
from warrener.core.errors import ForgedMessageError, InvalidMessageError, InvalidSettingsError
from warrener.membership.discovery import (
    DISCOVERY_QUERY,
    InstallationAddresses,
    apply_discovered_addresses,
    discover_installation,
    discover_settings,
)
from warrener.membership.factory import open_membership
from warrener.membership.serf.agent import run_configured_agent
from warrener.membership.serf.membership import SerfMembership
from warrener.messages.signing import create_keys, decode_signed, read_signer, read_verifier
from warrener_services.cli.doctor import membership as doctor
from warrener_services.gossip.discovery_and_config import (
    MAX_REPLY_BYTES,
    encode_discovery_reply,
    get_installation_addresses,
    serve_queries,
)

BROKER, STORE = "amqp://root:carrot@broker:5672/warrener", "postgresql://root:carrot@db/warrener"
FOUND = InstallationAddresses(
    broker="amqp://broker:5672/warrener", store="postgresql://db/warrener", gateway="http://gw:80"
)


def settings_in(directory: Path, **given: object) -> Settings:
    create_keys(directory.parent / "keys")
    return Settings(state=directory, keys=directory.parent / "keys", agent_profile="local", **given)


def test_published_addresses_omit_credentials_and_host_local_urls() -> None:
    result = get_installation_addresses(
        Settings(broker=f"{BROKER}?x=1", store=STORE, gateway="http://gw:80", seeds="a:1,b")
    )
    assert result == FOUND.model_copy(update={"seeds": ["a:1", "b"]})
    assert get_installation_addresses(Settings(), [f"h{n}:7946" for n in range(9)]).seeds == [
        f"h{n}:7946" for n in range(5)
    ]
    alone = get_installation_addresses(Settings(broker="memory://", store="sqlite:////x", gateway="unix:/x"))
    assert (alone.broker, alone.store, alone.gateway) == ("", "", "")


@pytest.mark.parametrize("login", ["u:can/ary", "u:can#ary", "u:can?ary", "u:can@ary", "me@srv:canary", "u"])
def test_password_with_special_characters_is_removed_completely(login: str) -> None:
    store = f"postgresql://{login}@db:5432/w?sslrootcert=/home/me@lab/ca.crt"
    assert (
        get_installation_addresses(Settings(store=store)).store
        == "postgresql://db:5432/w?sslrootcert=/home/me@lab/ca.crt"
    )


def test_reply_is_size_limited_and_signed(tmp_path: Path) -> None:
    create_keys(tmp_path)
    create_keys(tmp_path / "other")
    signer, verifier = read_signer(tmp_path), read_verifier(tmp_path)
    many = FOUND.model_copy(update={"seeds": [f"host-{n}.warren.example:7946" for n in range(100)]})
    answer = encode_discovery_reply(many, signer)
    assert len(answer) <= MAX_REPLY_BYTES
    read = decode_signed(answer, verifier, InstallationAddresses)
    assert read.broker == FOUND.broker
    assert 10 < len(read.seeds) < 30
    for forged in (
        encode_discovery_reply(FOUND, read_signer(tmp_path / "other")),
        answer.replace(b"broker:5672", b"thieve:5672"),
        b"x",
    ):
        with pytest.raises(ForgedMessageError):
            decode_signed(forged, verifier, InstallationAddresses)
    dispatch = b'{"kind":"dispatches/1"}'
    with pytest.raises(InvalidMessageError):
        decode_signed(signer.sign(dispatch).encode() + b"\n" + dispatch, verifier, InstallationAddresses)
    with pytest.raises(InvalidSettingsError, match="exceed the limit"):
        encode_discovery_reply(InstallationAddresses(broker="amqp://" + "x" * 900), signer)


def test_explicit_settings_win_and_logins_are_added_to_discovered_urls() -> None:
    given = apply_discovered_addresses(Settings(broker_login="hare:c@rrot/1", store_login="doe:clover"), FOUND)
    assert given.broker == "amqp://hare:c%40rrot%2F1@broker:5672/warrener"
    assert given.store == "postgresql://doe:clover@db/warrener"
    assert given.gateway == FOUND.gateway
    own = apply_discovered_addresses(Settings(broker="amqp://mine", store="sqlite:////x", gateway="http://mine"), FOUND)
    assert (own.broker, own.store, own.gateway) == ("amqp://mine", "sqlite:////x", "http://mine")
    assert apply_discovered_addresses(Settings(), FOUND).store == "", (
        "a program without a login for it is no program with a store"
    )
    with pytest.raises(InvalidSettingsError, match="WARRENER_BROKER_LOGIN: expected user:password"):
        apply_discovered_addresses(Settings(broker_login="hare"), FOUND)


@pytest.mark.slow
@pytest.mark.serf
async def test_service_discovers_installation_and_ignores_forged_replies(tmp_path: Path) -> None:
    here = f"127.0.0.1:{find_free_port()}"
    known = settings_in(tmp_path / "gossip", agent=here, broker=BROKER, store=STORE, gateway="http://gw:80")
    impostor_settings = settings_in(tmp_path / "liar", agent=f"127.0.0.1:{find_free_port()}", seeds=(here,))
    requester = settings_in(
        tmp_path / "job", agent=f"127.0.0.1:{find_free_port()}", join=here, broker_login="job:carrot"
    )
    create_keys(tmp_path / "stolen")
    async with AsyncExitStack() as stack:
        tasks: list[asyncio.Task[None]] = []
        first = await stack.enter_async_context(run_configured_agent(known))
        impostor = await stack.enter_async_context(run_configured_agent(impostor_settings))

        def answers(settings: Settings, answer: bytes) -> None:
            gossip = open_membership(settings.gossip)
            assert isinstance(gossip, SerfMembership)
            stack.push_async_callback(gossip.close)
            tasks.append(asyncio.create_task(serve_queries(gossip, DISCOVERY_QUERY, lambda: answer)))

        answers(
            impostor,
            encode_discovery_reply(
                InstallationAddresses(broker="amqp://thief:5672/x"), read_signer(tmp_path / "stolen")
            ),
        )
        with capture_logs() as logs:
            async with run_configured_agent(requester) as agent_settings, asyncio.timeout(60):
                finding = asyncio.create_task(discover_settings(agent_settings))
                await wait_until(lambda: "ignored a discovery reply" in str(logs))
                assert not finding.done()
                answers(
                    first, encode_discovery_reply(get_installation_addresses(known), read_signer(tmp_path / "keys"))
                )
                found = await finding
        assert found.broker == "amqp://job:carrot@broker:5672/warrener"
        assert found.store == ""
        assert "carrot" not in str(logs)

        command = [sys.executable, "-m", "warrener_services.cli.__main__", "admin", "discover", here]
        env = {"PATH": "/usr/bin:/bin:/usr/sbin:/sbin", "WARRENER_KEYS": str(tmp_path / "keys"), "HOME": str(tmp_path)}
        typed = await asyncio.to_thread(subprocess.run, command, env=env, capture_output=True, text=True, timeout=60)
        assert typed.returncode == 0, typed.stderr
        assert "broker   amqp://broker:5672/warrener\n" in typed.stdout
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@pytest.mark.slow
@pytest.mark.serf
async def test_doctor_checks_discovery(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    here = f"127.0.0.1:{find_free_port()}"
    known = settings_in(tmp_path / "gossip", agent=here, broker=BROKER, store=STORE, gateway="http://gw:80")
    requester = settings_in(
        tmp_path / "job", agent=f"127.0.0.1:{find_free_port()}", join=here, broker_login="job:carrot"
    )
    async with run_configured_agent(known) as first, run_configured_agent(requester):
        monkeypatch.setattr(doctor, "_DISCOVERY_TIMEOUT_S", 0.5)
        given, (no_reply,) = await doctor.check_discovery(requester)
        assert (given, no_reply.status) == (requester, "warning")
        assert "no service responded within 0.5 s" in no_reply.message
        monkeypatch.undo()
        async with asyncio.TaskGroup() as group:
            gossip = open_membership(first.gossip)
            assert isinstance(gossip, SerfMembership)
            answer = encode_discovery_reply(get_installation_addresses(known), read_signer(tmp_path / "keys"))
            answering = group.create_task(serve_queries(gossip, DISCOVERY_QUERY, lambda: answer))
            given, (result,) = await doctor.check_discovery(requester)
            answering.cancel()
        await gossip.close()
    assert given.broker == "amqp://job:carrot@broker:5672/warrener"
    assert (result.status, result.message) == ("ok", "addresses discovered through gossip: broker, gateway")


@pytest.mark.serf
async def test_discovery_requires_serf_agent(tmp_path: Path) -> None:
    create_keys(tmp_path)
    with pytest.raises(InvalidSettingsError, match="requires a Serf agent"):
        await discover_installation(open_membership("static://"), read_verifier(tmp_path))
    assert len(DISCOVERY_QUERY) < 32
