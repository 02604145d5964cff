"""How a member ended that has left no report, from the words of its batch system.

Only a report says how a command ended: batch systems change exit codes, and call jobs completed that never began.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from warrener.target import Ended, Lost
from warrener.targets.batch.system import Row

_KILLED: Final[dict[str, Ended]] = {
    "time": Ended(-signal.SIGKILL, 0.0, "timeout"), "memory": Ended(-signal.SIGKILL, 0.0, out_of_memory=True),
}  # fmt: skip

_NODE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,100}")


def without_report(rows: Sequence[Row], *, has_begun: bool, said: str = "") -> Ended | Lost:
    """Return the end of an attempt whose members are all gone. `said`: the last lines of their log."""
    if not rows:
        return Lost(f"its job is gone, and the batch system knows nothing of its end{_told(said)}")
    row = rows[-1]
    if row.ended_by in _KILLED:
        return _KILLED[row.ended_by]
    if row.ended_by == "a person" and row.node and not has_begun:  # Slurm itself cancels what a node cannot start
        return Lost(f"job {row.id} did not begin on node {row.node}", by_its_place=True)
    if row.ended_by == "a person":
        return Ended(-signal.SIGTERM, 0.0, error=f"job {row.id} was cancelled there {row.reason}".strip())
    if row.phase != "ended":
        then = "the batch system does not say by whom" if row.phase == "running" else "put back into the queue"
        return Lost(f"job {row.id} was interrupted there, and {then} ({row.reason or row.word})", True)
    how = "was ended by the site" if row.ended_by else "ended without a report"
    where = f" on node {row.node}" if row.node else ""
    return Lost(f"job {row.id} {how}{where} ({row.word}){_told(said)}", row.ended_by in ("the site", "its node"))


def lost_by(rows: Sequence[Row], node: str) -> str:
    """Return the node that has lost an attempt, or could not begin it; empty if the site took the attempt from there.

    `node` is where it has begun, if it has: a job that was put back into the queue has none any more.
    """
    if rows and rows[-1].ended_by == "the site":
        return ""
    found = node or (rows[-1].node if rows else "")
    return found if _NODE.fullmatch(found) else ""


def ended_by_others(end: Ended, rows: Sequence[Row]) -> Ended | Lost:
    """Return the end of an attempt that another program than its worker has ended, as far as its runner can tell.

    The runner cannot know who that was: the job itself, a person, or the site that needs the node for something else.
    """
    if not rows or (rows[-1].phase == "ended" and not rows[-1].ended_by):
        return end
    why = without_report(rows, has_begun=True)
    if isinstance(why, Lost):
        return why
    return replace(end, stopped=why.stopped, error=why.error, out_of_memory=why.out_of_memory)


def _told(said: str) -> str:
    return f": {said}" if said else ""
