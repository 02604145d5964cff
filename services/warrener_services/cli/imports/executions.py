"""`warrener import` of an execution in WfFormat: its replay."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.errors import Refused
from warrener.workflows.imports.wfformat import Execution, read_execution, replay
from warrener.workflows.reading.yaml import file_text
from warrener_services.cli.runs.arguments import stdin_text

if TYPE_CHECKING:
    from warrener.values.json_text import Json


@dataclass(frozen=True, slots=True)
class Replay:
    """The workflow of a replay; its tasks take `work_s` seconds together."""

    definition: dict[str, Json]
    work_s: float
    real: bool

    def notes(self) -> str:
        return ""

    def tell(self, output: Path | None) -> None:
        """Say which file was written, and what its workflow needs."""
        from warrener_services.cli.screen import say, say_aside

        if output is None:
            return
        count = len(self.definition["tasks"])
        say(f"{output} has {count} task{'' if count == 1 else 's'} of {self.work_s:.6g} s together.")
        if not self.real:
            say_aside("Its tasks wait in a worker of the app replay: warrener up --app warrener.replay --slots 32")


def read_execution_file(file: str, time_scale: float, *, real: bool, name: str | None) -> Replay:
    """Read an execution and make its replay; raises Refused."""
    if not 0 < time_scale <= 1e9:  # noqa: PLR2004 - a billion times longer is a typing error
        raise Refused(f"--time-scale {time_scale:g}: run times are multiplied by it; give a number above 0")
    execution = _read(file)
    workflow = replay(execution, time_scale=time_scale, real=real, name=name)
    return Replay(workflow.definition(), sum(task.seconds for task in execution.tasks) * time_scale, real)


def _read(file: str) -> Execution:
    if file == "-":
        return read_execution(stdin_text(), "stdin")
    return read_execution(file_text(Path(file), file), file)
