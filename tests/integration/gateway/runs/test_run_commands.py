"""Run commands (cancel, rerun, change) and dead letter replay through the gateway."""

from __future__ import annotations

import asyncio
import json

import httpx
import pytest
from typer.testing import CliRunner

from tests.support.gateway import NOW, WORKFLOW, set_run_state
from warrener.api.runs import RunRequest, RunView
from warrener.broker.factory import open_broker
from warrener.broker.topology import get_control_queue
from warrener.client.async_client import AsyncClient
from warrener.client.blocking_connection import BlockingGatewayConnection
from warrener.config.settings import Settings
from warrener.core.errors import ConflictError, GatewayUnavailableError, InvalidWorkflowError, NotFoundError
from warrener_services.cli.__main__ import app
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import BrokerMessageChanges, ChangeSet
from warrener_services.control_plane.db.rows.logs_and_messages import DeadLetterRow


@pytest.mark.slow
async def test_thousand_runs_are_cancelled_in_one_request(client: AsyncClient, store: Store) -> None:
    request = [RunRequest(key=str(n)) for n in range(1_000)]
    runs = [run.id for run in await client.submit_many(WORKFLOW, request, owner="ada")]
    await set_run_state(store, runs[0], "succeeded")
    problems = {result.run: result.problem for result in await client.cancel_many([*runs, "0" * 16])}
    assert "already succeeded" in problems.pop(runs[0])
    assert "there is no run" in problems.pop("0" * 16)
    assert set(problems.values()) == {""}
    commands = await store.read(lambda tx: tx.commands.list_pending(range(16), 2_000))
    assert {(command.run, command.action) for command in commands} == {(run, "cancel") for run in runs[1:]}


async def test_cli_cancels_many_runs_in_one_request(
    client: AsyncClient, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    request: list[str] = []
    make_request = BlockingGatewayConnection.send
    monkeypatch.setattr(
        BlockingGatewayConnection, "send", lambda self, what: request.append(what.path) or make_request(self, what)
    )
    monkeypatch.setenv("WARRENER_GATEWAY", settings.listen_url)
    first, *others = [run.id for run in await client.submit_many(WORKFLOW, [RunRequest() for _ in range(9)])]
    args = ["cancel", first[:-1], first, *others, "0" * 16]
    done = await asyncio.to_thread(CliRunner().invoke, app, args)
    assert request == [f"/runs/{first[:-1]}", "/runs/cancel"]
    assert [line.split()[0] for line in done.stdout.splitlines()] == [first, *others]
    assert (done.exit_code, "there is no run 0000" in done.stderr) == (2, True)
    done = await asyncio.to_thread(CliRunner().invoke, app, ["cancel", first, "--json"])
    assert [RunView.model_validate(run).id for run in json.loads(done.stdout)] == [first]


async def test_cancel_is_stored_as_run_command(client: AsyncClient, store: Store) -> None:
    submitted = await client.submit(WORKFLOW, owner="ada")
    await submitted.cancel()
    commands = await store.read(lambda tx: tx.commands.list_pending(range(16), 10))
    assert [(command.run, command.action) for command in commands] == [(submitted.id, "cancel")]


async def test_null_bytes_from_client_do_not_reach_database(
    client: AsyncClient, raw: httpx.AsyncClient, store: Store
) -> None:
    one, other = [await client.submit(WORKFLOW, owner="ada") for _ in range(2)]
    assert (await raw.post(f"/api/v1/runs/{one.id}/cancel", params={"reason": "a\0b"})).status_code == 202
    assert (await raw.post("/api/v1/runs/cancel", json={"runs": [other.id], "reason": "a\0b"})).status_code == 202
    commands = await store.read(lambda tx: tx.commands.list_pending(range(16), 10))
    assert [command.reason for command in commands] == ["a\N{REPLACEMENT CHARACTER}b"] * 2
    for path, name in (("/api/v1/runs", "owner"), ("/api/v1/runs", "workflow"), ("/api/v1/alerts", "site")):
        assert (await raw.get(path, params={name: "\0"})).status_code == 200


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("state", "what", "message"),
    [
        ("succeeded", "cancel", "has already succeeded"),
        ("cancelled", "cancel", "has already been cancelled"),
        ("accepted", "rerun", "has not finished; wait for it"),
        ("cancelling", "rerun", "has not finished; wait for it"),
    ],
)
async def test_command_is_rejected_if_run_state_forbids_it(
    client: AsyncClient, store: Store, state: str, what: str, message: str
) -> None:
    submitted = await client.submit(WORKFLOW, owner="ada")
    await set_run_state(store, submitted.id, state)
    with pytest.raises(ConflictError, match=message):
        await getattr(submitted, what)()
    assert not await store.read(lambda tx: tx.commands.list_pending(range(16), 10))


async def test_dead_letter_can_be_replayed_once(client: AsyncClient, settings: Settings, store: Store) -> None:
    broker = open_broker(settings.broker, name="scheduler")
    subscription = await broker.subscribe([get_control_queue("scheduler", "wake")], prefetch=10)
    message = DeadLetterRow(
        0, "m1", "three strikes", "warrener.control", "wake", "wake/1", b'{"shards":[3]}', {"signature": "s"}, NOW
    )
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=[message]))))
    (dead_letters,) = await client.get("dead-letters")
    displayed = await client.get(f"dead-letter/{dead_letters.id}")
    assert (displayed.reason, displayed.body, displayed.headers) == (
        "three strikes",
        '{"shards":[3]}',
        {"signature": "(not shown)"},
    )
    await client.replay(f"dead-letter/{dead_letters.id}")
    (delivery,) = await subscription.receive(1)
    assert (delivery.kind, delivery.body, delivery.headers) == ("wake/1", message.body, {"signature": "s"})
    assert delivery.message_id != "m1"
    assert await client.get("dead-letters") == []
    with pytest.raises(NotFoundError, match="no dead letter"):
        await client.replay(f"dead-letter/{dead_letters.id}")
    await broker.close()


@pytest.mark.parametrize(
    ("exchange", "key", "kind"),
    [
        ("warrener.dead-letters", "", "submit/1"),
        ("", "dispatches.job", "dispatches/1"),
        ("warrener.reports", "worker-replies.w", "logs/1"),
    ],
)
async def test_dead_letter_from_outside_scheduler_queues_is_not_replayed(
    client: AsyncClient, store: Store, exchange: str, key: str, kind: str
) -> None:
    message = DeadLetterRow(0, "m1", "why", exchange, key, kind, b"{}", {"origin_exchange": "warrener.reports"}, NOW)
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=[message]))))
    (dead_letters,) = await client.get("dead-letters")
    with pytest.raises(ConflictError, match="cannot be replayed"):
        await client.replay(f"dead-letter/{dead_letters.id}")
    assert await client.get("dead-letters") == [dead_letters]


async def test_unroutable_dead_letter_is_kept_after_failed_replay(client: AsyncClient, store: Store) -> None:
    message = DeadLetterRow(0, "m1", "why", "warrener.reports", "99", "logs/1", b"{}", {}, NOW)
    await store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(dead_letters=[message]))))
    (dead_letters,) = await client.get("dead-letters")
    with pytest.raises(GatewayUnavailableError):
        await client.replay(f"dead-letter/{dead_letters.id}")
    await client.delete(f"dead-letter/{dead_letters.id}")
    assert await client.get("dead-letters") == []


async def test_run_command_is_validated_and_stored_with_actor_and_reason(client: AsyncClient, store: Store) -> None:
    run = (await client.submit(WORKFLOW)).id
    with pytest.raises(ConflictError, match="is accepted; wait until it is running"):
        await client.skip(run, "plot")
    with pytest.raises(ConflictError, match="is not paused"):
        await client.resume(run)
    await client.pause(run, reason="lunch")
    (command,) = await store.read(lambda tx: tx.commands.list_pending(range(16), 9))
    assert (command.action, command.reason) == ("pause", "lunch")
    assert (command.actor or "").startswith("the built-in administrator (")
    await set_run_state(store, run, "succeeded")
    with pytest.raises(ConflictError, match="there is nothing left to pause"):
        await client.pause(run)


async def test_linked_run_keeps_the_settings_and_the_declared_parameters(client: AsyncClient, store: Store) -> None:
    workflow = {"workflow": "w", "params": {"a": 1, "b": 1, "c": 1}, "tasks": {"t": {"shell": "true"}}}
    old = (await client.submit(workflow, {"a": 2, "c": 2}, owner="ada", priority=7, max_parallel=3)).id
    with pytest.raises(ConflictError, match="has not finished"):
        await client.rerun(old, params={"b": 3})
    await set_run_state(store, old, "failed")
    with pytest.raises(InvalidWorkflowError, match="the name must match"):
        await client.rerun(old, workflow=workflow | {"workflow": "other"})
    linked = await client.rerun(old, workflow=workflow | {"params": {"a": 1, "b": 1}}, params={"b": 3})
    new = await client.get_status(linked.id)
    assert (new.continues, new.params, new.owner, new.priority, new.max_parallel) == (
        old,
        {"a": 2, "b": 3},
        "ada",
        7,
        3,
    )


async def test_skip_output_has_same_size_limit_as_worker_output(client: AsyncClient, store: Store) -> None:
    run = (await client.submit(WORKFLOW)).id
    await set_run_state(store, run, "running")
    with pytest.raises(InvalidWorkflowError, match="output: the value has 70,002 bytes"):
        await client.skip(run, "plot", succeeded=True, output="x" * 70_000)


async def test_rejected_approval_cannot_have_answer(client: AsyncClient, store: Store) -> None:
    run = (await client.submit(WORKFLOW)).id
    with pytest.raises(ConflictError, match="not allowed when rejecting a task"):
        await client.approve(run, "plot", {"limit": 3}, rejected=True)


async def test_linked_run_is_checked_against_the_target_of_its_run(client: AsyncClient, store: Store) -> None:
    await client.apply({"targets": {"local": {"max": {"cpus": 2}}, "big": {"max": {"cpus": 8}}}})
    run = (await client.submit({"workflow": "w", "tasks": {"a": {"shell": "true"}}}, target="big")).id
    await set_run_state(store, run, "failed")
    with pytest.raises(InvalidWorkflowError, match="big"):
        await client.rerun(run, workflow={"workflow": "w", "tasks": {"c": {"shell": "true", "resources": {"cpus": 9}}}})
    await client.rerun(run, workflow={"workflow": "w", "tasks": {"b": {"shell": "true", "resources": {"cpus": 8}}}})
