"""`warrener admin doctor` against real servers that are healthy, unreachable, misconfigured or degraded."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import asyncpg
import pytest

from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.servers.rabbitmq import PASSWORD, USER, RabbitMQNode
from tests.support.servers.serf import SerfAgent
from tests.support.terminal import Terminal
from warrener.broker.base import Message
from warrener.broker.permissions import BrokerPermissions, BrokerUser, build_definitions, get_pool_permissions
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import DEAD_LETTER_QUEUE
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener_services.cli.doctor import broker_and_database
from warrener_services.control_plane.db.store import open_store

pytestmark = [pytest.mark.rabbitmq, pytest.mark.postgresql, pytest.mark.serf]

Doctor = Callable[..., tuple[int, dict[str, list[dict[str, str]]]]]


@pytest.fixture
def doctor(tmp_path: Path) -> Doctor:
    """Provide a function that runs `warrener admin doctor`, and returns its exit code and its findings by subject."""

    def call(**settings: str) -> tuple[int, dict[str, list[dict[str, str]]]]:
        env = os.environ | {"WARRENER_STATE": str(tmp_path)}
        env |= {f"WARRENER_{name.upper()}": value for name, value in settings.items()}
        program = str(Path(sys.executable).with_name("warrener"))
        done = subprocess.run(
            [program, "admin", "doctor", "--json"], env=env, capture_output=True, text=True, timeout=60, check=False
        )
        assert not done.stderr
        found: dict[str, list[dict[str, str]]] = {}
        for line in done.stdout.splitlines():
            found.setdefault((one := json.loads(line))["subject"], []).append(one)
        return done.returncode, found

    return call


def get_messages(found: dict[str, list[dict[str, str]]], about: str, health: str) -> str:
    return " | ".join(item["message"] for item in found.get(about, ()) if item["status"] == health)


@pytest.mark.slow
def test_healthy_installation_has_no_faults(
    doctor: Doctor, amqp_url: str, postgresql_url: str, serf_agent: SerfAgent
) -> None:
    asyncio.run(_declare(amqp_url))
    asyncio.run(_migrate(postgresql_url))
    gossip = f"serf://{serf_agent.rpc_auth}@127.0.0.1:{serf_agent.rpc_port}"
    code, found = doctor(broker=amqp_url, store=postgresql_url, gossip=gossip)
    assert code == 0
    assert "a test message arrived" in get_messages(found, "broker", "ok")
    assert "the newest" in get_messages(found, "store", "ok")
    assert "agree within" in get_messages(found, "clocks", "ok")
    assert "warren-1 sees 1 of 1" in get_messages(found, "gossip", "ok")
    # The queues have not been declared yet.
    assert "no service consumes" not in get_messages(found, "broker queues", "warning")


@pytest.mark.slow
def test_empty_servers_are_healthy_and_are_not_modified(doctor: Doctor, amqp_url: str, postgresql_url: str) -> None:
    for _ in range(2):
        code, found = doctor(broker=amqp_url, store=postgresql_url)
        assert code == 0
        assert "no exchanges yet" in get_messages(found, "broker", "ok")
        assert "empty" in get_messages(found, "store", "ok")


@pytest.mark.slow
def test_wrong_addresses_and_passwords_are_reported_without_leaking_secrets(
    doctor: Doctor, rabbitmq: RabbitMQNode, postgresql: PostgreSQLServer, serf_agent: SerfAgent
) -> None:
    code, found = doctor(
        broker=f"amqp://rabbits:sesame@127.0.0.1:{rabbitmq.port}/",
        store=f"postgresql://nobody:sesame@127.0.0.1:{postgresql.port}/warrener",
        gossip=f"serf://sesame@127.0.0.1:{serf_agent.rpc_port}",
        gateway="http://127.0.0.1:1",
        token="sesame",
    )
    assert code == 1
    assert "rejected the user name or password" in get_messages(found, "broker", "fault")
    assert "password authentication failed" in get_messages(found, "store", "fault")
    assert "rejected the key" in get_messages(found, "gossip", "fault")
    assert "127.0.0.1:1" in get_messages(found, "gateway", "fault")
    assert "sesame" not in json.dumps(found)


@pytest.mark.slow
async def test_broker_permissions_are_checked(rabbitmq: RabbitMQNode, amqp_url: str, tmp_path: Path) -> None:
    async def check(url: str) -> str:
        found = await broker_and_database.check_broker(Settings(broker=url))
        (finding,) = [finding for finding in found if finding.subject == "broker"]
        return f"{finding.status}: {finding.message}"

    command = ("admin", "broker-users", "users", "--broker", amqp_url, "--json")
    terminal = Terminal.create(tmp_path)
    urls = [(tmp_path / "users" / name).read_text() for name in json.loads(terminal.check_output(*command))["urls"]]
    terminal.check_output(*command)  # The passwords of the first call must stay valid.
    others = {
        "doctor-client": (read_documented_permissions("client"), "warning: .* lacks the permission"),
        "pool.default.101": ([".*", ".*", ".*"], "fault: .* may create queues"),
        "pool.default.102": (["^$", "^$", "^$"], "fault: .* ACCESS_REFUSED"),
        "pool.absent.1": (get_pool_permissions("absent"), "fault: .* no scheduler has created"),
    }
    users = [BrokerUser(name, PASSWORD, BrokerPermissions(*patterns)) for name, (patterns, _) in others.items()]
    definitions = json.loads((tmp_path / "users/definitions.json").read_text())
    for key, items in build_definitions(amqp_url.rpartition("/")[2], users).items():
        definitions[key] += items
    await _declare(amqp_url)
    with rabbitmq.import_users(json.dumps(definitions)):
        for url in urls:
            assert re.search("a test message (arrived|took)", await check(url.strip()))
        for name, (_, expected) in others.items():
            assert re.match(expected, await check(amqp_url.replace(f"//{USER}:", f"//{name}:")))


def read_documented_permissions(user: str) -> list[str]:
    """Return a user's configure, write and read permission patterns from docs/operating/deploying.md."""
    text = (Path(__file__).parents[3] / "docs/operating/deploying.md").read_text()
    row = next(line for line in text.splitlines() if line.startswith(f"| {user} | `^"))
    cells = re.split(r"(?<!\\)\|", row)[2:5]
    return [cell.strip(" `").replace("\\|", "|") for cell in cells]


@pytest.mark.slow
def test_every_cluster_node_is_checked(doctor: Doctor, rabbitmq: RabbitMQNode, amqp_url: str) -> None:
    several = amqp_url.replace("@", "@127.0.0.1:1,")
    code, found = doctor(broker=several)
    assert code == 0
    assert "127.0.0.1:1: connection refused" in get_messages(found, "broker", "warning")
    assert f"at 127.0.0.1:{rabbitmq.port}" in get_messages(found, "broker", "ok")
    code, found = doctor(broker="amqp://hare@127.0.0.1:1,127.0.0.1:2/")
    assert (code, len(found["broker"])) == (1, 2)


@pytest.mark.slow
def test_dead_letters_cause_warning(doctor: Doctor, amqp_url: str) -> None:
    asyncio.run(_declare(amqp_url, with_dead_letter=True))
    code, found = doctor(broker=amqp_url)
    assert code == 0
    assert "1 dead letters" in get_messages(found, "broker queues", "warning")


@pytest.mark.slow
def test_database_with_newer_schema_is_rejected(doctor: Doctor, postgresql_url: str) -> None:
    asyncio.run(_migrate(postgresql_url))
    asyncio.run(_set_newer_schema_revision(postgresql_url))
    code, found = doctor(store=postgresql_url)
    assert code == 1
    assert "9999" in get_messages(found, "store", "fault")
    with pytest.raises(InvalidRequestError, match="schema revision 9999"):
        asyncio.run(_migrate(postgresql_url))


async def _declare(url: str, *, with_dead_letter: bool = False) -> None:
    link = RabbitMQBroker.connect(url, name="test")
    try:
        await link.declare([DEAD_LETTER_QUEUE])
        if with_dead_letter:
            await link.publish(Message("warrener.dead-letters", "", "x/1", b"{}", "m1"))
    finally:
        await link.close()


async def _migrate(url: str) -> None:
    store = open_store(url)
    try:
        await store.migrate(shards=4)
    finally:
        await store.close()


async def _set_newer_schema_revision(url: str) -> None:
    connection = await asyncpg.connect(url)
    try:
        await connection.execute("UPDATE schema_version SET revision = 9999")
    finally:
        await connection.close()
