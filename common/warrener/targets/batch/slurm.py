"""Slurm's dialect: arrays of jobs, by `sbatch`, `squeue`, `sacct` and `scancel`.

The same text on Slurm 22.05, 24.11 and 26.05. An array costs the controller one request to submit, however many members
it has, and `squeue` costs three.

Slurm's words: the states of a job, the reasons for which it waits, and the refusals of `sbatch`.

Sources: the manual pages of squeue, sacct and sbatch, and the answers of Slurm 22.05, 24.11 and 26.05.
"""

from __future__ import annotations

import math
import os
import re
import shlex
from collections.abc import Callable, Collection, Sequence
from functools import cache
from typing import Final

from warrener.targets.base import AFTER_S, CannotTell, Job
from warrener.targets.batch.base import (  # fmt: skip
    NOT_STARTED,
    Answer,
    Batch,
    BatchMember,
    Doubt,
    EndedBy,
    Never,
    Phase,
    Question,
    Row,
    Rows,
    Submitted,
    Taken,
    TooMany,
    Wait,
)

PHASES: Final[dict[str, Phase]] = {
    **dict.fromkeys(("PENDING", "CONFIGURING", "REQUEUED", "REQUEUE_FED", "POWER_UP_NODE"), "waiting"),
    **dict.fromkeys(("REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT"), "held"),
    **dict.fromkeys(
        ("RUNNING", "SUSPENDED", "STOPPED", "SIGNALING", "RESIZING", "COMPLETING", "STAGE_OUT", "UPDATE_DB"), "running"
    ),
    **dict.fromkeys(
        (
            "COMPLETED", "FAILED", "TIMEOUT", "DEADLINE", "OUT_OF_MEMORY", "NODE_FAIL", "BOOT_FAIL", "LAUNCH_FAILED",
            "RECONFIG_FAIL", "PREEMPTED", "REVOKED", "CANCELLED",
        ),
        "ended",
    ),
}  # fmt: skip
"""The phase of each state. A word that is not here, from a later Slurm, never means an end."""

ENDED_BY: Final[dict[str, EndedBy]] = {
    "TIMEOUT": "time", "DEADLINE": "time", "OUT_OF_MEMORY": "memory", "CANCELLED": "a person",
    **dict.fromkeys(("PREEMPTED", "REVOKED", "RECONFIG_FAIL"), "the site"),
    **dict.fromkeys(("NODE_FAIL", "BOOT_FAIL", "LAUNCH_FAILED"), "its node"),
}  # fmt: skip
"""The cause of a job's end, by its state; the other ends are its own."""

_NEVER_STARTS: Final = (
    ("partitiontimelimit maxwalldurationperjob",
     "it asks for more time than it may have there", "lower its `timeout`, or take another partition or QOS"),
    ("partitionnodelimit maxnode*perjob",
     "it asks for more nodes than it may have there", "lower `nodes` of its `resources`, or take another partition"),
    ("maxcpu*perjob", "it asks for more CPUs than it may have there", "lower `cpus` of its `resources`"),
    ("maxmem*perjob", "it asks for more memory than it may have there", "lower `memory` of its `resources`"),
    ("maxgres*perjob", "it asks for more GPUs than it may have there", "lower `gpus` of its `resources`"),
    ("partitionconfig badconstraints",
     "no node of its partition has what it asks for", "lower its `resources`, or take another partition"),
    ("invalidaccount invalidqos",
     "its account or QOS is not valid there", "take another `--account` or `--qos`"),
    ("dependencyneversatisfied", "it depends on a job that has failed", "take the dependency away"),
)  # fmt: skip
"""Reasons that no waiting mends, without their beginnings and ends: what is wrong, and what to change."""


def never_starts(reason: str) -> tuple[str, str] | None:
    """Return what is wrong with a job that will never start for this reason, and what to change; None if it may."""
    said = reason.lower()
    for reasons, wrong, change in _NEVER_STARTS:
        if any(all(part in said for part in one.split("*")) for one in reasons.split()):
            return wrong, change
    return None


HELD: Final = re.compile(r"JobHeldUser|JobHeldAdmin")
"""Reasons that a person has to mend."""

GIVEN_UP: Final = re.compile(r".*requeued.?held")
"""Reasons of jobs that a node could not start: Slurm keeps them, and does not try again."""

TAKES_FEWER: Final = re.compile(
    r"Max\w*Submit\w*|Grp\w*Submit\w*|job submit limit|Invalid job array specification", re.IGNORECASE
)
"""Refusals of `sbatch` that a smaller array may not meet."""

TAKES_NONE_NOW: Final = re.compile(
    r"unable to accept job|MaxJobCount|Rate limit exceeded"
    r"|Unable to contact slurm controller|submissions disabled|inactive or drain|in standby mode|Resource temporarily"
    r"|authentication error|failed to fetch config|Unable to process configuration",
    re.IGNORECASE,
)
"""Refusals of `sbatch` that end by themselves, or by the hand of an admin: the job is not to blame."""

IN_DOUBT: Final = re.compile(
    r"Socket timed out|Connection (?:reset|timed out)|Zero Bytes were transmitted|Unexpected (?:message|missing socket)"
    r"|Transport endpoint|Broken pipe|(?:send|receive|shutdown|Communication connection) failure|Insane message"
)
"""Complaints of `sbatch` after which the job may run all the same: its connection has broken."""

WANTS_FEWER: Final = re.compile(r"rate.?limit", re.IGNORECASE)
"""Words of a controller that gets too many requests: in an error, or in the notes of a command that has waited."""


_PATIENCE_S = 150.0
"""`sbatch` itself tries for 120 s while the controller takes no more jobs."""
_MARGIN_S = 60.0
"""The time that Slurm allows beyond the job's own: the runner ends the job in time, and tells how."""
_MIB = 1024 * 1024
_ID = re.compile(r"(\d+)(;\S+)?")
_PLACE = re.compile(r"(\d+)_(\d+)")
_HEADER = "jobid|state|reason|nodelist|"
"""A good answer begins with it: some sites' own `squeue` says nothing, and no error, when Slurm does not answer."""
_LONGEST = 300


class Slurm:
    """Jobs by Slurm's commands, as the present user. `options`: further options of `sbatch`, such as a partition.

    `uid`: that user's number, if the commands run on another host.
    """

    def __init__(self, options: Sequence[str] = (), uid: int | None = None) -> None:
        self._options, self._uid = tuple(options), os.getuid() if uid is None else uid

    def asks_for(self, job: Job) -> Sequence[str]:
        asked, options = job.resources, dict(job.options)
        gpu = f"gpu:{options.pop('gpu')}" if "gpu" in options else "gpu"
        lines = [f"--{name}={value}" for name, value in sorted(options.items())]
        if asked.nodes or asked.tasks:  # Slurm would spread tasks over any number of nodes, each with all the memory
            lines += [f"--nodes={asked.nodes or 1}", f"--ntasks={asked.tasks or asked.nodes}"]
        if asked.cpus is not None:
            lines.append(f"--cpus-per-task={math.ceil(asked.cpus)}")
        if asked.memory_bytes is not None:
            lines.append(f"--mem={math.ceil(asked.memory_bytes / _MIB)}M")
        if asked.gpus:
            lines.append(f"--gres={gpu}:{asked.gpus}")
        if asked.disk_bytes is not None:
            lines.append(f"--tmp={math.ceil(asked.disk_bytes / _MIB)}M")
        if job.timeout_s is not None:
            lines.append(f"--time={math.ceil(_longest_s(job, job.timeout_s) / 60)}")
        return lines

    def submit(self, batch: Batch) -> Question[Submitted]:
        # Without --requeue, a node that cannot start the last member of an array makes Slurm cancel all members.
        options = [
            f"--job-name={batch.name}", f"--array=0-{batch.size - 1}", "--output=/dev/null",
            f"--chdir={batch.folder}", "--requeue", *self._options, *batch.asks,
        ]  # fmt: skip
        member = '"$SLURM_ARRAY_TASK_ID" "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"'
        log = shlex.quote(f"{batch.folder}/log")  # Slurm itself would put other text in place of each `%`
        script = f"#!/bin/sh\nexec {batch.command} {member} >>{log} 2>&1\n"
        return Question(("sbatch", "--parsable", *options), _submitted, given=script, within_s=_PATIENCE_S, costs="act")

    def look(self) -> Question[Rows]:
        # The name of another job can contain anything, even a line break. It is the only free text that is requested,
        # and is cut to one character more than our own names have: too short to hold a forged line.
        argv = ("squeue", "-r", "-t", "all", "-u", str(self._uid), "-o", "%i|%T|%r|%N|%15j")
        return Question(argv, _looked, costs="look")

    def history(self, batches: Collection[str]) -> Question[Rows]:
        argv = ("sacct", "-P", "-X", "-D", "-S", "now-7days", "--name", ",".join(sorted(batches)),
                "-o", "JobID,State,Reason,NodeList,JobName")  # fmt: skip
        return Question(argv, _looked)

    def cancel(self, batch_id: str, places: Collection[int] | None = None) -> Question[bool]:
        which = batch_id if places is None else f"{batch_id}_[{_ranges(sorted(places))}]"
        return Question(("scancel", which), _heard, costs="act")

    def avoid(self, nodes: Collection[str]) -> Sequence[str]:
        return [f"--exclude={','.join(sorted(nodes))}"] if nodes else []

    def wants_fewer(self, answer: Answer) -> bool:
        return WANTS_FEWER.search(answer.err) is not None

    def says(self, row: Row) -> str:
        if row.phase == "held":
            return (
                f"job {row.id} is held there ({row.reason or row.word}); somebody has to release it: scontrol release"
            )
        if row.phase == "never":
            wrong, change = never_starts(row.reason) or ("", "")
            return f"job {row.id} will never start there: {wrong} ({row.reason}). To mend it, {change}"
        return f"job {row.id} waits there ({row.reason or row.word})"


def _ranges(places: Sequence[int]) -> str:
    """Write numbers as Slurm does: `0-3,7`."""
    ranges: list[list[int]] = []
    for place in places:
        if ranges and place == ranges[-1][1] + 1:
            ranges[-1][1] = place
        else:
            ranges.append([place, place])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)


def _longest_s(job: Job, timeout_s: float) -> float:
    """Return how long a job may take with all of its parts, until its runner has told its end."""
    after_s = 0.0 if job.after is None else job.after.timeout_s or AFTER_S
    saves_s = 0.0 if job.checkpoint is None else job.checkpoint.grace_s
    return timeout_s + saves_s + after_s + 2 * job.grace_s + _MARGIN_S


def _submitted(answer: Answer) -> Submitted:
    said = _shortened(answer.err or answer.out)
    if answer.code is None:
        return Doubt("sbatch did not answer in time")
    if answer.code == 0:
        last = answer.out.strip().rpartition("\n")[2]  # a site's own words may come first
        found = _ID.fullmatch(last.strip())
        return Taken(found[1]) if found else Doubt(f"sbatch named no job: {said}")
    if answer.code == NOT_STARTED:
        return Wait(said)
    if answer.code < 0 or IN_DOUBT.search(said):
        return Doubt(f"sbatch may have submitted it or not: {said}")
    if TAKES_FEWER.search(said):
        return TooMany(f"Slurm takes no more jobs now: {said}")
    return (
        Wait(f"Slurm takes no job now: {said}") if TAKES_NONE_NOW.search(said) else Never(f"Slurm refuses it: {said}")
    )


def _heard(answer: Answer) -> bool:
    is_silent = answer.code is None or IN_DOUBT.search(answer.err) or TAKES_NONE_NOW.search(answer.err)
    return answer.code == 0 or not is_silent


def _looked(answer: Answer) -> Rows:
    if answer.code != 0:
        return CannotTell(f"Slurm does not answer: {_shortened(answer.err) or 'in time'}")
    if _HEADER not in answer.out.lower():
        return CannotTell(f"this is no answer of Slurm: {_shortened(answer.out + answer.err) or 'nothing'}")
    shared = cache(str)  # the members of an array say much the same
    return [row for line in answer.out.splitlines() if (row := _row(line, shared)) is not None]


def _row(line: str, shared: Callable[[str], str]) -> Row | None:
    """Read a line of `squeue` or `sacct`; None for a job that is no member of an array."""
    fields = line.split("|", 4)
    place = _PLACE.fullmatch(fields[0])
    if place is None or len(fields) < 5:  # noqa: PLR2004 - as asked for
        return None
    _, said, reason, node, name = fields
    word, _, by = said.partition(" by ")
    told = f"by user {by}" if by else ("" if reason == "None" else reason)
    ended_by: EndedBy = "its node" if GIVEN_UP.fullmatch(reason) else ENDED_BY.get(word, "")
    phase = _phase(word, reason)
    name, batch_id, word, told = map(shared, (name.rstrip(), place[1], word, told))
    return Row(BatchMember(name, int(place[2])), batch_id, fields[0], phase, word, told, node, ended_by)


def _phase(word: str, reason: str) -> Phase:
    phase = PHASES.get(word, "running")
    if phase != "waiting":
        return phase
    if HELD.fullmatch(reason):
        return "held"
    return "never" if never_starts(reason) else "waiting"


def _shortened(text: str) -> str:
    """Return the first lines of a complaint as one, with no more characters than a sentence bears."""
    words = " ".join(line.strip().removeprefix("sbatch: error: ") for line in text.strip().splitlines()[:3])
    return "".join(character for character in words if character.isprintable())[:_LONGEST]
