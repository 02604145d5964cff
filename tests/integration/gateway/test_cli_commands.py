"""The commands that ask a gateway about programs, workers and messages, and what they print."""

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

from tests.support.gateway import NOW, WORKFLOW, set_state
from tests.support.waiting import until
from warrener.broker.base import Message
from warrener.broker.factory import open_broker
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import Refused
from warrener.core.kinds import Kind
from warrener.db.base import Changes, Store
from warrener.db.rows.diagnostics import ParkedMessage
from warrener.fs.site import Site
from warrener.messages.base import Body, encode
from warrener.messages.control import Elastic, Members, MemberSeen
from warrener.messages.heartbeats import Attributes, Heartbeat
from warrener.messages.topology import CONTROL
from warrener_services.cli.__main__ import app

Typed = Callable[..., Awaitable[Result]]
BEAT = Heartbeat(
    worker="job-a", boot="0123456789abcdef", seq=1, task_kind=Kind.JOB, site="north", host="node1", slots=4, free=3,
    member="node1", load=0.25,
    attributes=Attributes(cores=16, memory_mib=2048, python="3.12", software=["gcc"], labels={"rack": "a3"}),
)  # fmt: skip


@pytest.fixture
def typed(client: AsyncClient, settings: Settings, monkeypatch: pytest.MonkeyPatch) -> Typed:
    """Type a command beside the gateway."""
    monkeypatch.setenv("WARRENER_GATEWAY", settings.listen_url)
    monkeypatch.setenv("WARRENER_STATE", str(settings.state))
    return lambda *words: asyncio.to_thread(CliRunner().invoke, app, words)


def parsed(done: Result) -> Any:
    """Read the JSON that a command printed; the gateway of this test logs to the same output."""
    found = re.search(r"^[\[{].*", done.stdout, re.MULTILINE | re.DOTALL)
    assert found is not None, done.stdout
    return json.loads(found[0])


async def tell(settings: Settings, key: str, body: Body) -> None:
    broker = open_broker(settings.broker, name="somebody")
    await broker.publish(Message(CONTROL, key, body.KIND, encode(body), "m", mandatory=False))
    await broker.close()


async def test_workers_are_listed_and_one_is_shown_in_full(
    typed: Typed, client: AsyncClient, settings: Settings
) -> None:
    assert "No worker was heard" in (await typed("workers")).stdout
    seen = [MemberSeen(name="node1", status="alive", address="10.0.0.1"), MemberSeen(name="node2", status="failed")]
    await tell(settings, "member", Members(members=seen, full=True))
    await tell(settings, "heartbeat", BEAT)
    await until(client.workers)
    await until(client.members)
    table = (await typed("workers")).stdout
    assert all(word in table for word in ("job-a", "north", "alive", "node2", "failed"))
    one = (await typed("workers", "job-a")).stdout
    assert all(word in one for word in ("3 free of 4", "at 10.0.0.1", "cpus       16", "rack=a3"))
    assert parsed(await typed("workers", "job-a", "--json"))["attributes"]["cores"] == 16
    assert "did you mean 'job-a'?" in str((await typed("workers", "job-b")).exception)
    assert "10.0.0.1" in (await typed("workers", "--members")).stdout
    assert len(parsed(await typed("workers", "--members", "--json"))) == 2
    assert [one["name"] for one in parsed(await typed("workers", "--json"))] == ["job-a"]
    assert "give one of NAME" in str((await typed("workers", "job-a", "--watch")).exception)


async def test_pools_are_listed_with_their_reasons(typed: Typed, client: AsyncClient, settings: Settings) -> None:
    assert "No pool was heard of" in (await typed("elastic")).stdout
    word = Elastic(
        who="e", host="node1", pool="burst", turn="burst", acting=True, lanes=["job"], site="north", minimum=0,
        maximum=9, wanted=3, running=2, why="the backlog is long", action="started a worker", action_at=NOW,
        trouble="no room",
    )  # fmt: skip
    await tell(settings, "elastic", word)
    await until(client.pools)
    said = (await typed("elastic")).stdout
    assert all(part in said for part in ("0-9", "burst: the backlog is long.", "last: started", "trouble: no room"))
    assert parsed(await typed("elastic", "--json"))[0]["wanted"] == 3
    assert "is right" in (await typed("elastic", "check", "examples/elastic.yaml")).stdout
    assert parsed(await typed("elastic", "check", "examples/elastic.yaml", "--json"))["pools"]
    assert "name a FILE of rules" in str((await typed("elastic", "check")).exception)


async def test_settings_are_configured_while_programs_run(typed: Typed) -> None:
    assert "Nothing is configured" in (await typed("config", "list")).stdout
    assert "backlog is 5000" in (await typed("config", "set", "BACKLOG", "5000")).stdout
    assert parsed(await typed("config", "set", "keep_runs", "9d", "--json"))["version"] == 2
    listed = (await typed("config", "list")).stdout
    assert "backlog" in listed
    assert "5000" in listed
    assert "Running programs have 5000 instead" in (await typed("settings", "backlog")).stdout
    assert parsed(await typed("settings", "backlog", "--json"))["configured"] == "5000"
    assert "as each program's own settings say" in (await typed("config", "unset", "backlog")).stdout
    assert not parsed(await typed("config", "unset", "keep_runs", "--json"))["value"]
    assert parsed(await typed("config", "list", "--json")) == []


async def test_parked_messages_are_looked_after(typed: Typed, store: Store) -> None:
    parked = [
        ParkedMessage(0, f"m{n}", "three strikes", "warrener.control", "wake", "wake/1", b"{}", {"x": "y"}, NOW)
        for n in range(2)
    ]
    await store.transact(lambda tx: tx.write(Changes(parked=parked)))
    assert "three strikes" in (await typed("parked", "list")).stdout
    number = str(parsed(await typed("parked", "list", "--json"))[0]["id"])
    shown = (await typed("parked", "show", number)).stdout
    assert all(part in shown for part in ("three strikes", "warrener.control wake", "header   x: y"))
    assert parsed(await typed("parked", "show", number, "--json"))["body"] == "{}"
    assert "was dropped" in (await typed("parked", "drop", number)).stdout
    assert "no parked message" in str((await typed("parked", "replay", number)).exception)


async def test_settings_are_explained(typed: Typed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_SLOTS", "7")
    everything = (await typed("settings")).stdout
    assert "the environment" in everything
    assert parsed(await typed("settings", "--json"))["slots"] == {"value": "7", "from": "the environment"}
    one = (await typed("settings", "WARRENER_LOAD_FULL")).stdout
    assert "warrener config set load_full" in one
    assert parsed(await typed("settings", "lease", "--json"))["name"] == "lease"
    assert "did you mean 'lease'?" in str((await typed("settings", "leas")).exception)
    assert "WARRENER_" in (await typed("settings", "--preset", "fleet")).stdout
    assert parsed(await typed("settings", "--preset", "laptop", "--json")) == {}
    assert "the presets are laptop, lab, fleet" in str((await typed("settings", "--preset", "x")).exception)


TARGETS = """
targets:
  hpc: {largest: {cpus: 8}, options: {partition: [batch, gpu]}}
programs:
  plot: {hpc: {argv: [plot]}, here: {argv: [plot]}}
"""


async def test_targets_are_tried_applied_listed_and_shown(typed: Typed, tmp_path: Path) -> None:
    (file := tmp_path / "targets.yaml").write_text(TARGETS)
    assert not parsed(await typed("targets", "apply", str(file), "--dry-run", "--json"))["applied"]
    assert "No targets are described" in (await typed("targets", "list")).stdout
    assert "Version 1 holds" in (await typed("targets", "apply", str(file))).stdout
    assert "Nothing changes" in (await typed("targets", "apply", str(file))).stdout
    table = " ".join((await typed("targets", "list")).stdout.split())
    assert "hpc cpus 8 partition batch, gpu plot here plot" in table
    assert parsed(await typed("targets", "list", "--json"))["version"] == 1
    assert "cpus: 8" in (await typed("targets", "show", "hpc")).stdout
    assert parsed(await typed("targets", "show", "here", "--json"))["programs"] == {"plot": {"argv": ["plot"]}}
    assert "did you mean 'hpc'" in str((await typed("targets", "show", "hpcc")).exception)


@pytest.mark.parametrize("how", [(), ("--json",)])
async def test_a_target_is_paused_and_resumed(typed: Typed, tmp_path: Path, how: tuple[str, ...]) -> None:
    (file := tmp_path / "targets.yaml").write_text(TARGETS)
    await typed("targets", "apply", str(file))
    assert "hpc" in (await typed("targets", "pause", "hpc", "--reason", "new disks", *how)).stdout
    assert re.search(r"hpc is paused .*new disks", (await typed("targets", "list")).stdout)
    assert (await typed("targets", "resume", "hpc", *how)).exit_code == 0
    assert "is paused" not in (await typed("targets", "list")).stdout


async def test_a_limit_is_set_shown_and_removed(typed: Typed) -> None:
    assert parsed(await typed("limits", "set", "tape", "3", "--json"))["most"] == 3
    assert "tape 3 0 0" in " ".join((await typed("limits")).stdout.split())
    assert "tape: 0 of 3 taken, 0 waiting" in (await typed("limits", "show", "tape")).stdout
    assert parsed(await typed("limits", "show", "tape", "--json"))["held_by"] == []
    assert "There is no limit tape any more" in (await typed("limits", "remove", "tape")).stdout
    assert "There are no limits" in (await typed("limits")).stdout


@pytest.mark.parametrize("named", [("job-a",), ("node1", "--host")])
async def test_a_drain_is_shown_until_it_is_ended(
    typed: Typed, client: AsyncClient, settings: Settings, named: tuple[str, ...]
) -> None:
    await tell(settings, "heartbeat", BEAT)
    await until(client.workers)
    assert f"{named[0]} gets no more work" in (await typed("drain", *named, "--reason", "new disks")).stdout
    assert "new disks" in (await typed("workers")).stdout
    assert f"{named[0]} gets work again" in (await typed("undrain", *named)).stdout
    assert "new disks" not in (await typed("workers")).stdout


async def test_a_site_is_cleaned_only_when_somebody_says_yes(
    typed: Typed, client: AsyncClient, settings: Settings, store: Store
) -> None:
    run = await client.submit(WORKFLOW)
    await set_state(store, run.id, "succeeded")
    (folder := Site(settings.site, settings.site_folder).run_folder(run.id)).mkdir(parents=True)
    assert "give --yes" in str((await typed("clean")).exception)
    assert isinstance((await typed("clean", "--most", "much", "--yes")).exception, Refused)
    assert "Nothing has to go" in (await typed("clean", "--yes")).stdout
    assert run.id in (await typed("clean", "--older-than", "0s", "--dry-run")).stdout
    assert folder.exists()
    assert "Removed 1 folder" in (await typed("clean", "--older-than", "0s", "--yes")).stdout
    assert not folder.exists()
