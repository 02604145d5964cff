"""The updates that a follower passes to whatever displays a run."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from warrener.api.runs import RunDetailView
from warrener.local.time_left import TimeLeft


class OutputLine(NamedTuple):
    """One line that a task printed, without control characters."""

    task: str
    text: str


@dataclass(frozen=True)
class RunProgress:
    """An update about a run that is being followed.

    Attributes:
        run: The latest known state of the run, or `None` if it has not been read yet.
        notices: New messages for the user, such as that an earlier run is being resumed.
        output: The lines that tasks have printed since the previous update.
        waits: Why tasks cannot start or finish, by task name. The name "" stands for the run itself.
        needs: The names of each task's dependencies. It is empty for a large run.
        problem: What is currently wrong with the server, if anything.
        stuck: The names in `waits` of the tasks that no running worker could take, even if it were idle.
        failures: A line for each item that has failed since the previous update.
        time_left: When the run is expected to end, if that can be known.
    """

    run: RunDetailView | None = None
    notices: Sequence[str] = ()
    output: Sequence[OutputLine] = ()
    waits: Mapping[str, str] = field(default_factory=dict)
    needs: Mapping[str, Sequence[str]] = field(default_factory=dict)
    problem: str = ""
    stuck: Collection[str] = ()
    failures: Sequence[OutputLine] = ()
    time_left: TimeLeft | None = None


ProgressCallback = Callable[[RunProgress], None]
