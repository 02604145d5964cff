"""The identity of a worker."""

from __future__ import annotations

import time
from dataclasses import dataclass

from warrener import lanes
from warrener.files.site import Site
from warrener.ids import AttemptRef, BootId, WorkerName
from warrener.kinds import Kind
from warrener.messages.heartbeats import Held
from warrener.messages.usage import Progress
from warrener.rules.progress import Reached

FIRST_NUMBERS = 2**30
"""A life numbers its heartbeats and questions from a random number below this."""


@dataclass(frozen=True, slots=True)
class Identity:
    """One life of one worker. `apps` are the apps whose calls it serves; empty for other kinds."""

    name: WorkerName
    boot: BootId
    kind: Kind
    apps: tuple[str, ...]
    site: Site
    slots: int
    host: str
    member: str | None = None
    outlives: bool = False
    """Whether its jobs go on without it, and without a lease."""
    dedicated: tuple[str, ...] = ()

    @property
    def lanes(self) -> list[str]:
        """The lanes whose orders it takes, its own last; a dedicated one shares none."""
        return [*(() if self.dedicated else lanes.of_kind(self.kind, self.apps)), lanes.of_worker(self.name)]


def as_sent(reached: Reached | None) -> Progress | None:
    """Write how far an attempt is now."""
    if reached is None:
        return None
    left_s = reached.left_s(time.monotonic())
    return Progress(share=reached.share, words=reached.words, left_s=left_s, waits=reached.waits, down=reached.down)


def as_held(ref: AttemptRef, token: str, boot: BootId, who: Identity) -> Held:
    """Write an attempt for a heartbeat, with its proof; `boot` is the life that it was granted to."""
    return Held(run=ref.run, n=ref.n, attempt=ref.attempt, token=token, boot=None if boot == who.boot else boot)
