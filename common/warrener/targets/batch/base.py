"""The dialect of a batch system: pure functions that make commands, and read their answers.

A batch is what is submitted at once: its members differ only in their attempts, and are numbered from 0. Its name is
unique, and is the only thing by which a batch is found whose submission was not confirmed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final, Generic, Literal, NamedTuple, Protocol, TypeVar

from warrener.targets.base import CannotTell, Job

T = TypeVar("T")


NOT_STARTED = 127
"""The code of a command that could not be started."""


class Answer(NamedTuple):
    """The answer to a command; `code` is None if the command did not end in time."""

    code: int | None
    out: str = ""
    err: str = ""


@dataclass(frozen=True, slots=True)
class Question(Generic[T]):
    """A command, and how its answer reads."""

    argv: Sequence[str]
    read: Callable[[Answer], T]
    given: str = ""
    """Its standard input."""
    within_s: float = 60.0
    costs: Literal["", "look", "act"] = ""
    """Its cost for the system's controller, which has a budget for looks and one for acts."""


@dataclass(frozen=True, slots=True)
class Batch:
    """Members that are submitted at once. `folder` has their files; the line of shell `command` runs one.

    `asks` are the lines by which it asks for resources, as `asks_for` of its system writes them.
    """

    name: str
    folder: PurePath
    size: int
    command: str
    asks: Sequence[str] = ()


class Taken(NamedTuple):
    """The batch system has the batch, under this number of its own."""

    id: str


class Wait(NamedTuple):
    """It takes no batch now; it may later. `why` is a sentence for people."""

    why: str


class TooMany(NamedTuple):
    """It takes no batch of this size now; perhaps it takes a smaller one."""

    why: str


class Never(NamedTuple):
    """It will never take this batch."""

    why: str


class Doubt(NamedTuple):
    """It may have taken the batch, or not."""

    why: str


Submitted = Taken | Wait | TooMany | Never | Doubt


class BatchMember(NamedTuple):
    """A member of a batch, by the name of the batch and its place there."""

    batch: str
    place: int


EndedBy = Literal["", "time", "memory", "a person", "the site", "its node"]
Phase = Literal["waiting", "held", "never", "running", "ended"]
PENDING: Final[frozenset[Phase]] = frozenset({"waiting", "held", "never"})


class Row(NamedTuple):
    """A member, as its batch system describes it. `word` is the system's own word for the state.

    One that is `held` waits for a person, and one that is `never` will not start as it is.
    """

    member: BatchMember
    batch_id: str
    id: str
    phase: Phase
    word: str
    reason: str = ""
    node: str = ""
    ended_by: EndedBy = ""
    """The cause of its end, or of its failure to begin. The exit codes of a batch system are not to be trusted."""


Rows = Sequence[Row] | CannotTell


class BatchSystem(Protocol):
    """The dialect of a batch system. A batch's id must be the number with which its members' ids begin."""

    def asks_for(self, job: Job) -> Sequence[str]:
        """Write the lines that ask for a job's resources and time. Jobs with the same ones may share a batch."""
        ...

    def submit(self, batch: Batch) -> Question[Submitted]:
        """Submit a batch."""
        ...

    def look(self) -> Question[Rows]:
        """Ask for all members that this user has there, waiting, running, or ended a moment ago."""
        ...

    def history(self, batches: Collection[str]) -> Question[Rows]:
        """Ask for the ended members of some batches; CannotTell where no history is kept."""
        ...

    def cancel(self, batch_id: str, places: Collection[int] | None = None) -> Question[bool]:
        """End a batch, or some of its members, by one request; tell whether the system has heard it.

        Unknown and ended ones are no failure.
        """
        ...

    def avoid(self, nodes: Collection[str]) -> Sequence[str]:
        """Write the lines that keep a job off some nodes."""
        ...

    def wants_fewer(self, answer: Answer) -> bool:
        """Tell whether an answer asks for fewer requests."""
        ...

    def says(self, row: Row) -> str:
        """Return a sentence for people about a member that waits."""
        ...
