"""Tests for the `command` adapter for external jobs, using real processes and the scripts from the documentation."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.contract.suites.external_adapters import ExternalAdapterTestSuite
from tests.support.external_job_harness import ExternalJobHarness, read_doc_example
from tests.support.gateway import write_secret
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError
from warrener.external.base import ADAPTERS
from warrener.messages.reports import AttemptOutcome
from warrener_plugins.external import executor

NAP = yaml.safe_load(read_doc_example("yaml", "systems:"))["systems"]["command-nap"]


class TestCommandAdapter(ExternalAdapterTestSuite):
    @pytest.fixture
    def create_adapter(self, tmp_path: Path) -> Any:
        return lambda: ADAPTERS.load("command")({**NAP, "env": {"JOBS": str(tmp_path)}}, Settings())

    @pytest.fixture
    def short_job_args(self) -> Any:
        return {"seconds": 0}

    @pytest.fixture
    def long_job_args(self) -> Any:
        return {"seconds": 60}


def make_harness(directory: Path, **options: Any) -> ExternalJobHarness:
    return ExternalJobHarness(directory, "command-nap", {**NAP, "env": {"JOBS": str(directory)}, **options})


def alive(directory: Path) -> list[bool]:
    return [bool(subprocess.call(["flock", "-n", file, "true"])) for file in directory.glob("*/alive")]


def test_launch_repeated_after_lost_attempt_finds_existing_job(tmp_path: Path) -> None:
    events_harness = make_harness(tmp_path)
    run = events_harness.submit_external({"seconds": 0})
    first = asyncio.run(events_harness.executor.execute(events_harness.claim_assignment()))
    events_harness.send_report(AttemptOutcome.FAILED, cause="lost")
    events_harness.advance_and_settle(seconds=10)
    assert events_harness.launch() == first["id"]
    assert (events_harness.poll_to_end(run), events_harness.get_task(run).output, alive(tmp_path)) == (
        "succeeded",
        '"rested"',
        [False],
    )


def test_arguments_are_not_shell_evaluated_and_retry_launches_new_job(tmp_path: Path) -> None:
    events_harness = make_harness(tmp_path)
    run = events_harness.submit_external({"seconds": "0; true"}, retries=1)
    first = events_harness.launch()
    events_harness.poll_to_end(run)
    events_harness.advance_and_settle(seconds=30)
    assert events_harness.launch() != first
    assert events_harness.poll_to_end(run) == "failed"
    assert "has failed: sleep: " in events_harness.get_task(run).message


def test_task_timeout_kills_job(tmp_path: Path) -> None:
    events_harness = make_harness(tmp_path)
    run = events_harness.submit_external({"seconds": 60}, timeout="1m")
    events_harness.launch()
    assert (events_harness.last_dispatch().timeout_s, events_harness.poll(run), alive(tmp_path)) == (
        None,
        "deferred",
        [True],
    )
    assert (events_harness.poll_to_end(run), events_harness.get_task(run).cause, alive(tmp_path)) == (
        "failed",
        "timeout",
        [False],
    )


def test_cancel_during_launch_kills_job(tmp_path: Path) -> None:
    events_harness = make_harness(tmp_path)
    run, assignment = events_harness.submit_external({"seconds": 60}), events_harness.claim_assignment()
    events_harness.send_command(run, "cancel")

    async def stopped() -> Any:
        execution = asyncio.create_task(events_harness.executor.execute(assignment))
        await asyncio.sleep(0)
        assignment.stop_reason = "cancelled"
        assert execution.cancel()
        return await execution

    events_harness.send_report(output=asyncio.run(stopped()))
    assert (events_harness.get_task(run).state, alive(tmp_path)) == ("deferred", [True])
    assert (events_harness.poll_to_end(run), alive(tmp_path)) == ("cancelled", [False])


@pytest.mark.parametrize(("script", "within_s"), [("exit 75", 60), ("sleep 60", 0.05)])
def test_unavailable_launcher_does_not_use_up_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, within_s: float
) -> None:
    monkeypatch.setattr(executor, "LAUNCH_TIMEOUT_S", within_s)
    events_harness = make_harness(tmp_path, launch=script)
    run = events_harness.submit_external()
    events_harness.launch()
    assert (events_harness.get_task(run).state, events_harness.get_task(run).tries) == ("waiting", 0)


def test_failed_launch_does_not_leak_secrets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WARRENER_BROKER", "amqp://ours")
    write_secret(tmp_path / "external/key", "hush")
    events_harness = make_harness(
        tmp_path, launch='echo "bad $KEY${WARRENER_BROKER-}" >&2; exit 3', env={"KEY": "secret://key"}
    )
    run = events_harness.submit_external()
    events_harness.launch()
    assert events_harness.get_task(run).message == "the launch script exited with code 3: bad ***"


@pytest.mark.parametrize(
    ("name", "options", "description"),
    [
        ("commander", {}, "no adapter for commander is installed"),
        ("command", {**NAP, "lok": ""}, "invalid options: lok"),
        (
            "http",
            {"launch": "http://a", "poll": "http://a"},
            "invalid options: the poll and cancel URLs must contain {id}",
        ),
    ],
)
def test_invalid_config_is_rejected_with_location(tmp_path: Path, name: str, options: Any, description: str) -> None:
    with pytest.raises(InvalidSettingsError, match=f"external.yaml:1: systems.{name}: {description}"):
        ExternalJobHarness(tmp_path, name, options)


def test_result_with_a_secret_fails_the_task(tmp_path: Path) -> None:
    write_secret(tmp_path / "external/key", "hush")
    scripts = {"launch": "echo 1", "poll": "echo succeeded; echo ${KEY}ed"}
    events_harness = make_harness(tmp_path, **scripts, env={"KEY": "secret://key"})
    run = events_harness.submit_external()
    events_harness.launch()
    assert events_harness.poll_to_end(run) == "failed"
    assert "contains one of the task's secrets" in events_harness.get_task(run).message
