"""Slurm's words: the states of a job, the reasons for which it waits, and the refusals of `sbatch`.

Sources: the manual pages of squeue, sacct and sbatch, and the answers of Slurm 22.05, 24.11 and 26.05.
"""

from __future__ import annotations

import re
from typing import Final

from warrener.targets.batch.system import EndedBy, Phase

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
