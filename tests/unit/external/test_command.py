"""The adapter `command`, with the scripts of the documentation and real processes."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.external_job_harness import Served, example
from warrener.core.errors import InvalidSettings
from warrener.messages.reports import Outcome
from warrener_services.external import executor

NAP = yaml.safe_load(example("yaml", "frameworks:"))["frameworks"]["command-nap"]


def naps(folder: Path, **options: Any) -> Served:
    return Served(folder, "command-nap", {**NAP, "env": {"JOBS": str(folder)}, **options})


def alive(folder: Path) -> list[bool]:
    return [bool(subprocess.call(["flock", "-n", file, "true"])) for file in folder.glob("*/alive")]


def test_a_launch_that_is_repeated_after_a_loss_finds_its_job(tmp_path: Path) -> None:
    mill = naps(tmp_path)
    run = mill.order({"seconds": 0})
    first = asyncio.run(mill.performer.perform(mill.claimed()))
    mill.tell(Outcome.FAILED, cause="lost")
    mill.later(seconds=10)
    assert mill.launch() == first["id"]
    assert (mill.poll_to_end(run), mill.task(run).output, alive(tmp_path)) == ("succeeded", '"rested"', [False])


def test_an_argument_is_no_script_and_a_retry_is_another_job(tmp_path: Path) -> None:
    mill = naps(tmp_path)
    run = mill.order({"seconds": "0; true"}, retry=1)
    first = mill.launch()
    mill.poll_to_end(run)
    mill.later(seconds=30)
    assert mill.launch() != first
    assert mill.poll_to_end(run) == "failed"
    assert "has failed: sleep: " in mill.task(run).message


def test_the_timeout_of_the_task_kills_the_job(tmp_path: Path) -> None:
    mill = naps(tmp_path)
    run = mill.order({"seconds": 60}, timeout="1m")
    mill.launch()
    assert (mill.take_order().timeout_s, mill.poll(run), alive(tmp_path)) == (None, "deferred", [True])
    assert (mill.poll_to_end(run), mill.task(run).cause, alive(tmp_path)) == ("failed", "timeout", [False])


def test_a_cancel_during_the_launch_kills_the_job(tmp_path: Path) -> None:
    mill = naps(tmp_path)
    run, assignment = mill.order({"seconds": 60}), mill.claimed()
    mill.wish(run, "cancel")

    async def stopped() -> Any:
        performing = asyncio.create_task(mill.performer.perform(assignment))
        await asyncio.sleep(0)
        assignment.stop = "cancelled"
        assert performing.cancel()
        return await performing

    mill.tell(output=asyncio.run(stopped()))
    assert (mill.task(run).state, alive(tmp_path)) == ("deferred", [True])
    assert (mill.poll_to_end(run), alive(tmp_path)) == ("cancelled", [False])


@pytest.mark.parametrize(("script", "within_s"), [("exit 75", 60), ("sleep 60", 0.05)])
def test_a_launcher_that_is_down_costs_no_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, within_s: float
) -> None:
    monkeypatch.setattr(executor, "LAUNCH_WITHIN_S", within_s)
    mill = naps(tmp_path, launch=script)
    run = mill.order()
    mill.launch()
    assert (mill.task(run).state, mill.task(run).tries) == ("waiting", 0)


def test_a_failed_launch_tells_no_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_BROKER", "amqp://ours")
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text("hush")
    mill = naps(tmp_path, launch='echo "bad $KEY$WARRENER_BROKER" >&2; exit 3', env={"KEY": "secret://key"})
    run = mill.order()
    mill.launch()
    assert mill.task(run).message == "the script launch has ended with exit code 3: bad ***"


@pytest.mark.parametrize(
    ("name", "options", "says"),
    [
        ("commander", {}, "no adapter of commander is installed"),
        ("command", {**NAP, "lok": ""}, "its options: lok"),
        ("http", {"launch": "http://a", "look": "http://a"}, "its options: look and end are addresses of one job"),
    ],
)
def test_a_wrong_file_is_refused_with_its_place(tmp_path: Path, name: str, options: Any, says: str) -> None:
    with pytest.raises(InvalidSettings, match=f"frameworks.yaml:1: frameworks.{name}: {says}"):
        Served(tmp_path, name, options)
