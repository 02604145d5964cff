"""A mill with the real worker's side of one framework, and the examples of docs/frameworks.md."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from tests.support.events_harness import Mill
from tests.support.scheduler_harness import Hand
from warrener.config.settings import Settings
from warrener.core.errors import Cause, TaskFailed
from warrener.messages.reports import Outcome
from warrener.worker.control import sighting_of
from warrener.worker.executor import Assignment
from warrener_services.external.executor import load_frameworks


def example(language: str, begins: str = "") -> str:
    page = (Path(__file__).parents[2] / "docs/frameworks.md").read_text()
    return begins + page.partition(f"```{language}\n{begins}")[2].partition("```")[0]


class Served(Mill):
    def __init__(self, folder: Path, name: str, options: Any) -> None:
        (file := folder / "frameworks.yaml").write_text(json.dumps({"frameworks": {name: options}}))
        settings = Settings(frameworks=file, secrets=folder, stage_hosts="127.0.0.1", gateway="http://mill")
        (self.performer,) = load_frameworks(settings)
        super().__init__()
        self.launcher = Hand("launcher", app=name)
        self.hire(self.launcher)

    def order(self, args: Any = None, **more: Any) -> Any:
        return self.begin({"a": {"framework": {"name": self.performer.name, "args": args or {}}, **more}})

    def claimed(self) -> Assignment:
        self.granted = self.grant(self.launcher, order := self.take_order())
        return Assignment(order, Mock(), self.granted.token, self.launcher.boot, None, Mock())

    def launch(self) -> Any:
        try:
            output = asyncio.run(self.performer.perform(self.claimed()))
        except TaskFailed as error:
            is_down = error.cause is Cause.TARGET_DOWN
            return self.tell(Outcome.FAILED, cause="target_down" if is_down else "exit", message=str(error))
        self.tell(output=output)
        return output.get("id")

    def tell(self, outcome: Outcome = Outcome.SUCCEEDED, **report: Any) -> None:
        self.deliver(self.launcher.report(self.granted, outcome, **report))
        self.settle()

    def poll(self, run: Any) -> str:
        """Let time pass, take the look that is wanted then, and return the state of the task."""
        self.dispatcher.lookout.wanted.clear()
        self.later(seconds=30)
        for wanted in [*self.dispatcher.lookout.wanted.values()]:
            self.see(**asyncio.run(sighting_of(self.performer, wanted.look)).model_dump())
        return self.task(run).state

    def poll_to_end(self, run: Any) -> str:
        return next(state for _ in range(100) if (state := self.poll(run)) != "deferred")
