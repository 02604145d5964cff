"""Decides what happens to each file, from its versions on both sides and at its last transfer. There is no I/O here."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from typing import NamedTuple

ABSENT = ""
"""The version of a path that does not exist. In a record, it says that the path has had a file before."""
NOT_A_FILE = "other"
"""The version of a directory, a broken link or a device. It is never transferred or recorded."""
_TIME_STEP_NS = 1_000


class Side(StrEnum):
    """One of the two directories of a project."""

    LOCAL = "local"
    REMOTE = "remote"

    @property
    def other(self) -> Side:
        return Side.REMOTE if self is Side.LOCAL else Side.LOCAL


class Change(NamedTuple):
    """A change to one path.

    Attributes:
        path: The path, relative to the project.
        side: The side that changes.
        old: The version that this side has.
        new: The version that it gets from the other side, or `ABSENT`.
        needs_backup: Whether the old version goes to the backups.
    """

    path: str
    side: Side
    old: str
    new: str
    needs_backup: bool


class Plan(NamedTuple):
    """The result of a comparison.

    Attributes:
        changes: What to change, provided that there are no conflicts.
        conflicts: The paths about which the user has to decide.
        agreed: The versions to record without changing a file.
        kept: The paths that have changed only on the receiving side, and stay as they are.
    """

    changes: list[Change]
    conflicts: list[str]
    agreed: dict[str, str]
    kept: list[str]


def compare(
    paths: Iterable[str],
    recorded: Mapping[str, str],
    versions: Mapping[Side, Mapping[str, str]],
    *,
    to: Side,
    winner: Side | None = None,
) -> Plan:
    """Plan a transfer in one direction.

    Args:
        paths: The paths to consider.
        recorded: The version of each path at its last transfer.
        versions: The present versions on each side. A path that is left out is absent.
        to: The receiving side.
        winner: The side whose files the user has chosen for conflicts.
    """
    plan = Plan([], [], {}, [])
    for path in sorted(paths):
        base = recorded.get(path, ABSENT)
        source = versions[to.other].get(path, ABSENT)
        target = versions[to].get(path, ABSENT)
        if source == target:
            if source not in (base, NOT_A_FILE):
                plan.agreed[path] = source
        elif source in (ABSENT, NOT_A_FILE):
            if base != ABSENT and target == base:
                plan.changes.append(Change(path, to, target, ABSENT, needs_backup=True))
            elif base != ABSENT:
                plan.agreed[path] = ABSENT  # The file now belongs to the receiving side alone.
        elif target == base or (target == ABSENT and (to is Side.LOCAL or winner is Side.LOCAL)):
            # A result that was deleted here comes back, because the user has asked for it again.
            plan.changes.append(Change(path, to, target, source, needs_backup=False))
        elif source == base:
            plan.kept.append(path)
        elif winner is None:
            plan.conflicts.append(path)
        else:
            new, old = (target, source) if winner is to else (source, target)
            plan.changes.append(
                Change(path, winner.other, old, ABSENT if new == NOT_A_FILE else new, needs_backup=True)
            )
    return plan


def choose_times(times_ns: Mapping[str, int], edited: Collection[str], now_ns: int) -> dict[str, int]:
    """Return the modification times that some files get on the receiving side, for tools such as make.

    The files keep their order. An edited file, and each one that is newer than it, becomes newer than everything that
    the receiving side has made so far. The others keep their times, unless those lie in that side's future, where they
    would be newer than whatever is made from them.

    Args:
        times_ns: The times of the files on the sending side.
        edited: Those of the files of which the receiving side has had another version.
        now_ns: The present time of the receiving file system.
    """
    first_edit_ns = min((times_ns[path] for path in edited), default=None)
    distinct = sorted({*times_ns.values()})
    later = [time_ns for time_ns in distinct if first_edit_ns is not None and time_ns >= first_edit_ns]
    chosen = {time_ns: now_ns + rank * _TIME_STEP_NS for rank, time_ns in enumerate(later, start=1)}
    limit_ns = now_ns
    for time_ns in reversed(distinct[: len(distinct) - len(later)]):
        chosen[time_ns] = time_ns if time_ns < limit_ns else limit_ns - _TIME_STEP_NS
        limit_ns = chosen[time_ns]
    return {path: chosen[time_ns] for path, time_ns in times_ns.items()}
