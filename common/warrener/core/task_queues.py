"""Lanes: the queues of orders. Workers share those of their kind, or of their apps, and each has one of its own.

`job`, `stage` and `env` are lanes of kinds. `job.hpc` is the lane of jobs for the target `hpc`, `call.plots` that of
the app `plots`, and `worker.w1` that of one worker. Where owners have accounts of their own, `job.hpc--ada` has the
jobs for the account `ada`.

Ready tasks with the same limits stand in a line of their own: `licence@job` has the jobs with the limit `licence`.
So do those that name a site, `job/west`, and those with a profile, `job?p9` (`warrener.scheduling.scheduling_key`).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NewType

from warrener.core.ids import is_name
from warrener.core.kinds import SITE_BOUND, Kind

Lane = NewType("Lane", str)

HERE = "here"
"""The name of the target of jobs that name none."""

OF_ACCOUNT = "--"
"""Stands between a target and an account there. No target has it in its name, so no job can name an account."""

_APP, _WORKER = "call.", "worker."
BOUND = frozenset(Lane(kind.value) for kind in SITE_BOUND)
"""The lanes whose tasks of one run must share a file system, unless they name a site."""


def of_kind(kind: Kind, apps: Iterable[str] = ()) -> tuple[Lane, ...]:
    """Return the lanes that a worker of a kind shares with others.

    One of calls has a lane for each app, and one of jobs may have one for each target that jobs name.
    """
    named = tuple(dict.fromkeys(Lane(f"{kind}.{app}") for app in apps))
    return named if named or kind is Kind.CALL else (Lane(kind.value),)


def of_app(app: str) -> Lane:
    """Return the lane of an app's functions."""
    return Lane(f"{_APP}{app}")


def of_job(target: str | None) -> Lane:
    """Return the lane of jobs for a target; None, or `here`: any worker of jobs."""
    return Lane(Kind.JOB.value if target in (None, HERE) else f"{Kind.JOB}.{target}")


def with_account(target: str, account: str) -> str:
    """Return the name under which the jobs of an account at a target are served; without one, that of the target."""
    return f"{target}{OF_ACCOUNT}{account}" if account else target


def is_target_name(text: str) -> bool:
    """Tell whether a text may name a target."""
    return is_name(text) and OF_ACCOUNT not in text


def target_of(lane: str) -> str | None:
    """Return the target whose jobs have this lane; None for every other lane."""
    kind, _, target = lane.partition(".")
    return (target.partition(OF_ACCOUNT)[0] or HERE) if kind == Kind.JOB.value else None


def targets_of(lanes: Iterable[str]) -> list[str]:
    """Return the targets whose jobs have these lanes."""
    return [target for lane in lanes if (target := target_of(lane)) is not None]


def of_worker(name: str) -> Lane:
    """Return the lane of one worker alone."""
    return Lane(f"{_WORKER}{name}")


@lru_cache(maxsize=4096)  # asked twice for every call
def app_of(lane: str) -> str | None:
    """Return the app whose lane this is; None for every other lane."""
    return lane.removeprefix(_APP) if lane.startswith(_APP) else None


def is_of_worker(lane: str) -> bool:
    """Tell whether a lane belongs to one worker alone."""
    return lane.startswith(_WORKER)


def line_of(lane: Lane, limits: str, site: str = "", profile: str = "") -> Lane:
    """Return the line of a lane in which tasks with these limits, this site and this profile stand while ready."""
    lane = Lane(f"{lane}/{site}") if site else lane
    lane = Lane(f"{lane}?{profile}") if profile else lane
    return Lane(f"{limits}@{lane}") if limits else lane


@lru_cache(maxsize=4096)
def lane_in(line: Lane) -> Lane:
    """Return the lane of a line."""
    return Lane(line.rpartition("@")[2].partition("?")[0].partition("/")[0])


@lru_cache(maxsize=4096)
def site_in(line: str) -> str:
    """Return the site that all tasks in a line name; empty for none."""
    return line.rpartition("@")[2].partition("?")[0].partition("/")[2]


def limits_in(line: str) -> str:
    """Return the limits of all tasks in a line; empty for none."""
    return line.rpartition("@")[0]


def profile_in(line: str) -> str:
    """Return the profile of all tasks in a line; empty for plain ones."""
    return line.partition("?")[2]
