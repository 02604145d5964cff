"""The output of the CLI commands that query a gateway for workers, settings, targets, limits and dead letters."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from typer.testing import CliRunner

from tests.support.gateway import NOW
from tests.support.waiting import wait_until
from warrener.broker.base import Message
from warrener.broker.factory import open_broker
from warrener.broker.topology import CONTROL_EXCHANGE
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import InvalidRequestError
from warrener.messages.base import MessageBody, encode
from warrener.messages.control import AutoscalerStatus, GossipMemberInfo, MembershipUpdate
from warrener.messages.heartbeats import Heartbeat, HostAttributes
from warrener.model.task_kinds import TaskKind
from warrener_services.cli.__main__ import app
from warrener_services.cli.formatting.terminal import print_error
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import BrokerMessageChanges, ChangeSet
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow
from warrener_services.control_plane.db.rows.workers import WorkerRow

CliInvoker = Callable[..., Awaitable[Result]]
BEAT = Heartbeat(
    worker="job-a",
    instance_id="0123456789abcdef",
    seq=1,
    task_kind=TaskKind.JOB,
    site="north",
    host="node1",
    slots=4,
    free=3,
    member="node1",
    load=0.25,
    attributes=HostAttributes(cores=16, memory_mib=2048, python="3.12", software=["gcc"], labels={"rack": "a3"}),
)


@pytest.fixture
def run_cli(client: AsyncClient, settings: Settings, monkeypatch: pytest.MonkeyPatch) -> CliInvoker:
    """Provide a function that runs a CLI command against the test's gateway."""
    monkeypatch.setenv("WARRENER_GATEWAY", settings.listen_url)
    monkeypatch.setenv("WARRENER_STATE", str(settings.state))
    return lambda *args: asyncio.to_thread(CliRunner().invoke, app, args)


def parse_json_output(done: Result) -> Any:
    """Parse the JSON in a command's output, skipping the log lines that the in-process gateway writes there."""
    found = re.search(r"^[\[{].*", done.stdout, re.MULTILINE | re.DOTALL)
    assert found is not None, done.stdout
    return json.loads(found[0])


async def publish_message(settings: Settings, key: str, body: MessageBody) -> None:
    broker = open_broker(settings.broker, name="somebody")
    await broker.publish(Message(CONTROL_EXCHANGE, key, body.KIND, encode(body), "m", mandatory=False))
    await broker.close()


@pytest.mark.slow
async def test_workers_command_lists_workers_and_shows_details(
    run_cli: CliInvoker, client: AsyncClient, settings: Settings, store: Store
) -> None:
    assert "No worker has reported" in (await run_cli("workers")).stdout
    seen = [
        GossipMemberInfo(name="node1", status="alive", address="10.0.0.1"),
        GossipMemberInfo(name="node2", status="failed"),
    ]
    await publish_message(settings, "member", MembershipUpdate(members=seen, is_snapshot=True))
    row = WorkerRow.from_heartbeat(BEAT, await store.now())
    await store.transact(lambda tx: tx.workers.save([row]))
    await wait_until(lambda: client.get("members"))
    table = (await run_cli("workers")).stdout
    assert all(token in table for token in ("job-a", "north", "alive", "node2", "failed"))
    one = (await run_cli("workers", "show", "job-a")).stdout
    assert all(token in one for token in ("3 free of 4", "at 10.0.0.1", "cpus       16", "rack=a3"))
    assert parse_json_output(await run_cli("workers", "show", "job-a", "--json"))["attributes"]["cores"] == 16
    assert "did you mean 'job-a'?" in str((await run_cli("workers", "show", "job-b")).exception)
    assert "10.0.0.1" in (await run_cli("workers", "members")).stdout
    assert len(parse_json_output(await run_cli("workers", "members", "--json"))) == 2
    assert [item["name"] for item in parse_json_output(await run_cli("workers", "--json"))] == ["job-a"]
    assert "cannot be combined" in str((await run_cli("workers", "--json", "--watch")).exception)


@pytest.mark.slow
async def test_autoscaler_groups_are_listed_with_reasons(
    run_cli: CliInvoker, client: AsyncClient, settings: Settings
) -> None:
    assert "No autoscaler has reported" in (await run_cli("workers", "autoscaler")).stdout
    token = AutoscalerStatus(
        autoscaler_id="e",
        host="node1",
        group="burst",
        leader_lock="burst",
        is_leader=True,
        task_queues=["job"],
        site="north",
        minimum=0,
        maximum=9,
        desired=3,
        running=2,
        reason="the backlog is long",
        action="started a worker",
        action_at=NOW,
        error="no room",
    )
    await publish_message(settings, "autoscaler", token)
    await wait_until(lambda: client.get("scaling-groups"))
    text = (await run_cli("workers", "autoscaler")).stdout
    assert all(
        part in text for part in ("0-9", "burst: the backlog is long.", "last action: started", "error: no room")
    )
    assert parse_json_output(await run_cli("workers", "autoscaler", "--json"))[0]["desired"] == 3
    assert "is valid" in (await run_cli("workers", "autoscaler", "check", "examples/autoscaler.yaml")).stdout
    assert parse_json_output(await run_cli("workers", "autoscaler", "check", "examples/autoscaler.yaml", "--json"))[
        "groups"
    ]
    assert "specify an autoscaler FILE" in str((await run_cli("workers", "autoscaler", "check")).exception)


@pytest.mark.slow
async def test_config_command_changes_live_settings(run_cli: CliInvoker) -> None:
    assert "No overrides are set" in (await run_cli("admin", "get", "settings")).stdout
    assert "setting/backlog created" in (await run_cli("admin", "set", "setting/backlog", "5000")).stdout
    assert parse_json_output(await run_cli("admin", "set", "setting/run_retention", "9d", "--json"))["changes"]
    listed = (await run_cli("admin", "get", "settings")).stdout
    assert "backlog" in listed
    assert "5000" in listed
    assert "Running services use the override 5000 instead" in (await run_cli("config", "show", "backlog")).stdout
    assert parse_json_output(await run_cli("config", "show", "backlog", "--json"))["configured"] == "5000"
    assert "deleted" in (await run_cli("admin", "delete", "setting/backlog")).stdout
    assert (
        parse_json_output(await run_cli("admin", "delete", "setting/run_retention", "--json"))["outcome"] == "deleted"
    )
    assert parse_json_output(await run_cli("admin", "get", "settings", "--json")) == []


@pytest.mark.slow
async def test_dead_letters_can_be_listed_shown_and_dropped(run_cli: CliInvoker, store: Store) -> None:
    dead_letters = [
        DeadLetterRow(0, f"m{n}", "three strikes", "warrener.control", "wake", "wake/1", b"{}", {"x": "y"}, NOW)
        for n in range(2)
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=dead_letters))))
    assert "three strikes" in (await run_cli("admin", "get", "dead-letters")).stdout
    number = str(parse_json_output(await run_cli("admin", "get", "dead-letters", "--json"))[0]["id"])
    displayed = (await run_cli("admin", "get", f"dead-letter/{number}")).stdout
    assert all(part in displayed for part in ("three strikes", "warrener.control wake", "header   x: y"))
    assert parse_json_output(await run_cli("admin", "get", f"dead-letter/{number}", "--json"))["body"] == "{}"
    assert "deleted" in (await run_cli("admin", "delete", f"dead-letter/{number}")).stdout
    assert "no dead letter" in str((await run_cli("events", "replay", f"dead-letter/{number}")).exception)


@pytest.mark.slow
async def test_settings_command_shows_values_sources_and_presets(
    run_cli: CliInvoker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WARRENER_SLOTS", "7")
    everything = (await run_cli("config", "show")).stdout
    assert "the environment" in everything
    assert parse_json_output(await run_cli("config", "show", "--json"))["slots"] == {
        "value": "7",
        "from": "the environment",
    }
    one = (await run_cli("config", "show", "WARRENER_LOAD_HIGH")).stdout
    assert "warrener admin set setting/load_high" in one
    assert parse_json_output(await run_cli("config", "show", "lease", "--json"))["name"] == "lease"
    assert "did you mean 'lease'?" in str((await run_cli("config", "show", "leas")).exception)
    assert "WARRENER_" in (await run_cli("config", "show", "--preset", "fleet")).stdout
    assert parse_json_output(await run_cli("config", "show", "--preset", "laptop", "--json")) == {}
    assert "the presets are laptop, lab, fleet" in str((await run_cli("config", "show", "--preset", "x")).exception)


TARGETS = """
targets:
  hpc: {max: {cpus: 8}, options: {partition: [batch, gpu]}}
programs:
  plot: {hpc: {argv: [plot]}, local: {argv: [plot]}}
"""


@pytest.mark.slow
async def test_targets_can_be_dry_run_applied_listed_and_shown(run_cli: CliInvoker, tmp_path: Path) -> None:
    (file := tmp_path / "targets.yaml").write_text(TARGETS)
    assert parse_json_output(await run_cli("admin", "apply", str(file), "--dry-run", "--json"))["dry_run"]
    assert "No targets are defined" in (await run_cli("admin", "get", "targets")).stdout
    assert "created" in (await run_cli("admin", "apply", str(file))).stdout
    assert "unchanged" in (await run_cli("admin", "apply", str(file))).stdout
    table = " ".join((await run_cli("admin", "get", "targets")).stdout.split())
    assert "hpc cpus 8 partition batch, gpu plot local plot" in table
    assert parse_json_output(await run_cli("admin", "get", "targets", "--json"))["version"] == 1
    assert "cpus: 8" in (await run_cli("admin", "get", "target/hpc")).stdout
    assert parse_json_output(await run_cli("admin", "get", "target/local", "--json"))["programs"] == {
        "plot": {"argv": ["plot"]}
    }
    assert "did you mean 'hpc'" in str((await run_cli("admin", "get", "target/hpcc")).exception)


async def test_setting_is_listed_with_its_age_until_it_leaves_the_file(
    run_cli: CliInvoker, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "installation.yaml"
    file.write_text("projects: {}\nsettings: {run_retention: 30d}")
    await run_cli("admin", "apply", str(file))
    table = " ".join((await run_cli("admin", "get", "settings")).stdout.split())
    assert re.fullmatch(r"NAME VALUE VERSION CHANGED run_retention 30d 1 .* ago", table)
    file.write_text("settings: {}")
    refusal = str((await run_cli("admin", "apply", str(file))).exception)
    assert re.search(r"setting/run_retention deleted.*30d.*Nothing was changed.*--yes", refusal, re.DOTALL)
    print_error(InvalidRequestError(refusal))
    assert "warrener: the file deletes something" in capsys.readouterr().err
    assert "setting/run_retention deleted" in (await run_cli("admin", "apply", str(file), "--yes")).stdout
    assert "No overrides are set" in (await run_cli("admin", "get", "settings")).stdout


@pytest.mark.parametrize("how", [(), ("--json",)])
async def test_target_can_be_paused_and_resumed(run_cli: CliInvoker, tmp_path: Path, how: tuple[str, ...]) -> None:
    (file := tmp_path / "targets.yaml").write_text(TARGETS)
    await run_cli("admin", "apply", str(file))
    assert "hpc" in (await run_cli("pause", "target/hpc", "--reason", "new disks", *how)).stdout
    assert re.search(r"hpc is paused .*new disks", (await run_cli("admin", "get", "targets")).stdout)
    assert (await run_cli("resume", "target/hpc", *how)).exit_code == 0
    assert "is paused" not in (await run_cli("admin", "get", "targets")).stdout


@pytest.mark.sampled
@pytest.mark.parametrize("known", ["workflow/nightly", "project/default", "owner/adele", "circuit/target:local"])
async def test_pause_of_a_mistyped_name_suggests_the_known_one(
    run_cli: CliInvoker, client: AsyncClient, known: str
) -> None:
    await client.deploy({"workflow": "nightly", "tasks": {"a": {"shell": "true"}}})
    await client.apply({"users": {"adele": {}}})
    assert f"did you mean '{re.split('[/:]', known)[-1]}'" in (await run_cli("pause", f"{known}x")).stderr
    assert (await run_cli("pause", known)).stderr == ""


@pytest.mark.slow
async def test_limit_can_be_set_shown_and_removed(run_cli: CliInvoker) -> None:
    assert parse_json_output(await run_cli("admin", "set", "limit/tape", "3", "--json"))["changes"]
    assert "tape 3 0 0" in " ".join((await run_cli("admin", "get", "limits")).stdout.split())
    assert "tape: 0 of 3 in use, 0 waiting" in (await run_cli("admin", "get", "limit/tape")).stdout
    assert parse_json_output(await run_cli("admin", "get", "limit/tape", "--json"))["held_by"] == []
    await run_cli("pause", "limit/tape", "--reason", "backup")
    for shown in ("limits", "limit/tape"):
        assert re.search(r"tape is paused .*backup", (await run_cli("admin", "get", shown)).stdout)
    assert "limit/tape deleted" in (await run_cli("admin", "delete", "limit/tape")).stdout
    assert "There are no limits" in (await run_cli("admin", "get", "limits")).stdout


@pytest.mark.parametrize("named", ["worker/job-a", "host/node1"])
async def test_drain_is_shown_until_resumed(run_cli: CliInvoker, client: AsyncClient, store: Store, named: str) -> None:
    row = WorkerRow.from_heartbeat(BEAT, await store.now())
    await store.transact(lambda tx: tx.workers.save([row]))
    assert f"{named} is paused" in (await run_cli("pause", named, "--reason", "new disks")).stdout
    assert "new disks" in (await run_cli("workers")).stdout
    assert f"{named} is resumed" in (await run_cli("resume", named)).stdout
    assert "new disks" not in (await run_cli("workers")).stdout


@pytest.mark.slow
async def test_pool_accepts_only_its_current_broker_users(
    run_cli: CliInvoker, store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.gateway.kinds.base.PROPAGATION_DELAY_S", 0)
    broker = ("--broker", "amqps://admin:private@one,two/a%2Fb?queues=quorum")

    async def list_accepted() -> list[int]:
        pools = await store.read(lambda tx: tx.pools.load())
        return [n for n in range(5) if pools.get_user_pool(f"pool.lab.{n}", "service") == "lab"]

    await run_cli("admin", "set", "pool/lab", "projects=[a]")
    assert "needs RabbitMQ" in str((await run_cli("admin", "pools", "rotate", "lab")).exception)
    added = await run_cli("admin", "pools", "rotate", "lab", *broker)
    (password,) = re.findall(r"'amqps://pool\.lab\.2:(.{43})@one,two/a%2Fb\?queues=quorum'", added.stderr)
    assert password not in added.stdout
    (permissions,) = parse_json_output(added)["permissions"]
    assert (permissions["user"], permissions["vhost"], permissions["configure"]) == ("pool.lab.2", "a/b", "^$")
    assert await list_accepted() == [1, 2]
    assert "rotating" in (await run_cli("admin", "pools", "list")).stdout
    assert "delete_user pool.lab.1" in (await run_cli("admin", "pools", "rotate", "lab", "--finish")).stdout
    assert await list_accepted() == [2]
    assert "delete_user pool.lab.2" in (await run_cli("admin", "pools", "revoke", "lab")).stdout
    assert "is revoked" in str((await run_cli("admin", "pools", "rotate", "lab", "--finish")).exception)
    assert "stays revoked" in (await run_cli("admin", "set", "pool/lab", "projects=all")).stderr
    assert await list_accepted() == []
    await run_cli("admin", "pools", "rotate", "lab", *broker)
    assert await list_accepted() == [3]


async def test_apply_reports_all_problems_with_their_lines(run_cli: CliInvoker, tmp_path: Path) -> None:
    (file := tmp_path / "site.yaml").write_text(
        "limits:\n  good: 1\n  a.b: -1\nlimitz: {}\ntargets:\n  hpc:\n    defualts: {}\nsettings:\n  log: loud\n"
        "policy:\n  classes:\n    batch: {limits: [absent]}\n"
    )
    error = (await run_cli("admin", "apply", str(file))).exception
    assert re.findall(r"site.yaml:(\d+):", str(error)) == ["3", "4", "7", "9", "12"]
