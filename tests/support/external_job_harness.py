"""An events harness with the real executor for one system, and the examples of docs/reference/external-jobs.md."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import FakeWorker
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.reports import AttemptOutcome
from warrener.worker.control_messages import run_sensor_check
from warrener.worker.executor import AssignedAttempt
from warrener_plugins.external.executor import ExternalJobSettings, load_external_executors


def read_doc_example(language: str, prefix: str = "") -> str:
    page = (Path(__file__).parents[2] / "docs/reference/external-jobs.md").read_text()
    return prefix + page.partition(f"```{language}\n{prefix}")[2].partition("```")[0]


class ExternalJobHarness(EventsHarness):
    def __init__(self, directory: Path, name: str, options: Any) -> None:
        (file := directory / "external.yaml").write_text(json.dumps({"systems": {name: options}}))
        settings = ExternalJobSettings(
            external_systems=file, secrets=directory, stage_hosts="127.0.0.1", gateway="https://gateway"
        )
        (self.executor,) = load_external_executors(settings)
        super().__init__()
        self.launcher = FakeWorker("launcher", app=name)
        self.add_workers(self.launcher)

    def submit_external(self, args: Any = None, **more: Any) -> Any:
        return self.start_run({"a": {"external": {"name": self.executor.name, "args": args or {}}, **more}})

    def claim_assignment(self) -> AssignedAttempt:
        self.granted = self.grant(self.launcher, dispatch := self.last_dispatch())
        return AssignedAttempt(dispatch, Mock(), self.granted.token, self.launcher.instance_id, None, Mock())

    def launch(self) -> Any:
        try:
            output = asyncio.run(self.executor.execute(self.claim_assignment()))
        except TaskFailedError as error:
            is_down = error.cause is FailureCause.TARGET_DOWN
            return self.send_report(
                AttemptOutcome.FAILED, cause="target_down" if is_down else "exit", message=str(error)
            )
        self.send_report(output=output)
        return output.get("id")

    def send_report(self, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **report: Any) -> None:
        self.deliver(self.launcher.report(self.granted, outcome, **report))
        self.settle()

    def poll(self, run: Any) -> str:
        """Advance the clock, run the status checks that are then due, and return the task's state."""
        self.event_processor.sensors.requests.clear()
        self.advance_and_settle(seconds=30)
        for request in [*self.event_processor.sensors.requests.values()]:
            self.answer_sensor_checks(**asyncio.run(run_sensor_check(self.executor, request.check)).model_dump())
        return self.get_task(run).state

    def poll_to_end(self, run: Any) -> str:
        return next(state for _ in range(100) if (state := self.poll(run)) != "deferred")
