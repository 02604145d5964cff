"""What a worker keeps between the turns of a workflow function, whether that runs as a job or on a user's worker.

See `warrener.sdk.workflow_function.driver`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from warrener.files.local_access import LocalAccess
from warrener.files.manifest import NO_TASK, Entry, Manifest, overlay
from warrener.files.run_files import RunFiles
from warrener.formats.json_utils import Json
from warrener.messages.files import Layer, TaskFiles
from warrener.messages.turns import HistoryPage
from warrener.scheduling.drivers import ReplayReason
from warrener.worker.executor import AssignedAttempt
from warrener.worker.stored_values import store_values

OpenFiles = Callable[[], Awaitable[RunFiles]]
"""Returns the files of the run. It is called only if there is a stored value or an output."""

RESTART_REPORT: Mapping[str, Json] = {"position": 0, "has_run": False, "is_kept": False}
"""The `TurnReport` for a process that cannot go on, so that the next turn replays the function."""
_REPLAY_NOTES: Mapping[ReplayReason, str] = {
    "lost": "because its process was lost",
    "released": "after each sleep, approve or wait_for",
}


class DriverState:
    """How much of the history a function's process has, and the values that it has stored.

    Attributes:
        values: The files of the values that it has stored or has got from its caller, by digest.
    """

    def __init__(self) -> None:
        self.position = 0
        self.values: dict[str, list[Entry]] = {}
        self._unsent = list[Json]()

    def add_page(self, page: HistoryPage) -> bool:
        """Keep the new entries of a page, and return whether the whole history has arrived."""
        if page.start <= self.position:
            new = page.entries[self.position - page.start :]
            self._unsent += new
            self.position += len(new)
        return page.is_last and self.position == page.start + len(page.entries)

    def request_more(self) -> dict[str, Json]:
        """Return the `TurnReport` that asks for the next page."""
        return {"position": self.position, "has_run": False, "is_kept": True}

    def start_turn(self, page: HistoryPage) -> dict[str, Json]:
        """Return the message that starts a turn in the process."""
        entries, self._unsent = self._unsent, []
        return {"entries": entries, "replayed": page.replayed}

    async def store_values(self, directory: Path, open_files: OpenFiles, access: LocalAccess) -> None:
        """Move what the process has stored in this turn to the run's store."""
        if not directory.exists():  # noqa: ASYNC240 - a thread would cost more than a short turn
            return
        stored: dict[str, list[Entry]] = {}
        for entry in await store_values(directory, await open_files(), access):
            stored.setdefault(entry.path.split("/")[1], []).append(entry)
        self.values |= stored

    async def build_report(
        self, assignment: AssignedAttempt, turn: Mapping[str, Any], open_files: OpenFiles
    ) -> dict[str, Json]:
        """Return the `TurnReport` for what the process has sent, by storing the manifests of its calls."""
        for call in turn.get("calls", ()):
            if manifest := await self._combine(open_files, call.pop("sources", ()), call.pop("values", ())):
                call["manifest"] = await (await open_files()).save(manifest)
        if "end" in turn and (manifest := await self._combine(open_files, (), turn["end"].pop("values", ()))):
            assignment.files = TaskFiles(await (await open_files()).save(manifest), manifest.content_digest)
        return {**turn, "position": self.position, "is_kept": turn.get("is_kept") is True}

    async def _combine(
        self, open_files: OpenFiles, sources: Sequence[Sequence[Any]], values: Iterable[str]
    ) -> Manifest:
        """Return one manifest with the outputs of some tasks, and with some values that the process has stored."""
        own = Manifest(entry._replace(task=NO_TASK) for digest in values for entry in self.values.get(digest, ()))
        if not sources:
            return own
        files = await open_files()
        return overlay([(await files.load(to_layers(sources))).combine(), own])


def to_layers(sources: Iterable[Sequence[Any]]) -> list[Layer]:
    """Convert the `sources` of a message from a function's process."""
    return [Layer(int(n), str(manifest), is_direct=True) for n, manifest in sources]


def log_replay(assignment: AssignedAttempt, page: HistoryPage) -> None:
    """Tell the user if a new process executes the function again."""
    if page.replay_reason is not None:
        note = f"the workflow function is executed again from its start {_REPLAY_NOTES[page.replay_reason]}"
        assignment.log("stderr", f"note: {note}; finished calls are not repeated\n")
