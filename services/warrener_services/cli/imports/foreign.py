"""`warrener import` of workflows of other systems: their verdicts, and what was made of them."""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.errors import Refused
from warrener.files.folder import Folder
from warrener.workflows.imports.oozie.coordinators.bundles import import_application
from warrener.workflows.imports.oozie.parameters import read_config
from warrener.workflows.imports.verdicts import Answer, Imported, LineVerdict

if TYPE_CHECKING:
    from warrener.values.json_text import Json

_MOST_NOTES = 1000
_LOST = (Answer.PARTLY, Answer.NO)
_COUNTED = {
    "coordinators": "coordinator", "inputs": "input", "outputs": "output",
    "nodes": "node", "actions": "action", "transitions": "transition", "edges": "edge", "retries": "retry",
}  # fmt: skip
"""The words for what is counted, each with that for one."""


@dataclass(frozen=True, slots=True)
class Foreign:
    """A workflow of another system that was read, with what this version can say of it."""

    file: str
    imported: Imported

    @property
    def definition(self) -> dict[str, Json]:
        return self.imported.definition

    def lost(self, *answers: Answer) -> list[LineVerdict]:
        """Return the verdicts of lines that were not carried over whole."""
        return [verdict for verdict in self.imported.verdicts if verdict.answer in (answers or _LOST)]

    def notes(self) -> str:
        """Return the verdicts of what is lost as comments at the top of the workflow."""
        lost = self.lost()
        more = [f"… and {len(lost) - _MOST_NOTES} more lines"] if len(lost) > _MOST_NOTES else []
        lines = [f"Made of {Path(self.file).name}. Not carried over whole:"] if lost else []
        return "".join(f"# {line}\n" for line in (*lines, *map(str, lost[:_MOST_NOTES]), *more))

    def tell(self, output: Path | None) -> None:
        """Say what was written, and what is lost."""
        from warrener_services.cli.screen import say, say_aside

        if output is not None:
            say(f"{output} has {self._counted()}.")
        if lost := len(self.lost()):
            lines = "1 line was" if lost == 1 else f"{lost} lines were"
            say_aside(f"{lines} not carried over whole: warrener import {self.file} --check")

    def show(self, *, as_json: bool) -> int:
        """Show the verdict of each line; return the exit code, which is 1 if something is lost."""
        from warrener_services.cli.screen import say, say_aside, say_json

        if as_json:
            say_json(self.as_json())
        else:
            for verdict in self.imported.verdicts:
                say(str(verdict))
            found = Counter(verdict.answer for verdict in self.imported.verdicts)
            say_aside(f"{self._counted()}. {', '.join(f'{found[a]} {a}' for a in Answer if found[a])}.")
        return 1 if self.lost(Answer.NO) else 0

    def _counted(self) -> str:
        counts = self.imported.counts
        parts = [
            f"{counts[many]} {one if counts[many] == 1 else many}" for many, one in _COUNTED.items() if many in counts
        ]
        return ", ".join([*parts, f"{counts['done']} done"] if counts.get("done") else parts)

    def as_json(self) -> dict[str, Json]:
        """Return the counts and the verdict of each line."""
        verdicts = [
            {
                "file": verdict.line.file, "line": verdict.line.number, "says": verdict.says,
                "verdict": verdict.answer.value, "reasons": verdict.reasons,
            }
            for verdict in self.imported.verdicts
        ]  # fmt: skip
        return {**self.imported.counts, "verdicts": verdicts}

    def check_whole(self) -> None:
        """Raise Refused if a run of this workflow would do something else than the original."""
        if "schedule" in self.definition:
            raise Refused(f"{self.file} starts runs by the clock: write it with --output, then `warrener deploy` that")
        lost = self.lost(Answer.NO)
        if lost:
            first = f"{len(lost)} of its lines would be missing, the first is {lost[0]}"
            raise Refused(f"{self.file}: {first}. Write it with --output, look at it, and submit that file")


def read_oozie(file: str, folder: Path | None, name: str | None, properties: list[str], config: Path | None) -> Foreign:
    """Read a file of Oozie and all that it runs below the folder; raises InvalidWorkflow."""
    root = folder or Path(file).parent
    if any("=" not in one for one in properties):
        raise Refused("--property: write NAME=VALUE")
    given, below = dict(one.split("=", 1) for one in properties), Folder(root, typed=str(root))
    known = (
        None
        if config is None
        else read_config(config.name, Folder(config.parent, typed=str(config.parent)), required=True)
    )
    return Foreign(file, import_application(os.path.relpath(file, root), below, name=name, given=given, config=known))
