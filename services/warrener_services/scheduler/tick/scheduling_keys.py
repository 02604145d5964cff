"""The profile of a task, by its row and by what the book knows now."""

from __future__ import annotations

import hashlib
import json
from functools import lru_cache

from warrener.core.kinds import Kind
from warrener.core.task_queues import BOUND, line_of
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.fleet.quarantine import SUSPECT
from warrener.scheduling.limits import uses_of
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.placement.resources import Amounts, need_of
from warrener.scheduling.scheduling_key import Profile, profile_text
from warrener.workflow.spec.policy import policy_of
from warrener.workflow.worker_matching import workflows_of
from warrener_services.scheduler.state.scheduler_state import Book


def profile_of(book: Book, row: TaskRow, section: str | None = None) -> Profile:
    """Return the profile of a task; `section`: that of its next attempt, if it differs from the row's."""
    profile = _by_policy(row.policy, row.priority, row.weight, row.deadline_at != NEVER)
    pauses = book.fleet.restraints.pauses
    if row.kind == Kind.CALL and not (profile.run or book.told_apart or pauses or book.deaths or book.limits.kept):
        return profile
    need, marks = profile.need, profile.marks
    if row.kind == Kind.JOB and '"resources"' in (text := section or row.section):
        need = need_of(row.weight, json.loads(text))
    if row.ref in book.deaths:
        marks += "d" * min(len(book.deaths[row.ref]), SUSPECT)
    if row.limits and book.limits.kept:
        needed = book.limits.needed(row)
        marks += "".join(use.keep[0] for use in uses_of(row.limits) if use not in needed)
        marks += "k" * book.limits.keeps_any(row)
    owner = row.owner
    return Profile(
        profile.priority, profile.task_class, need, profile.asks,
        book.sites.get(row.run, "") if row.lane in BOUND or profile.marks else "",
        profile.run and row.run,
        owner if "owner" in book.told_apart or ("owner", owner) in pauses else "",
        next((name for name in workflows_of(row) if ("workflow", name) in pauses), "") if pauses else "",
        row.project if "project" in book.told_apart or ("project", row.project) in pauses else "",
        marks, profile.has_deadline,
    )  # fmt: skip


def first_profile(book: Book, row: TaskRow) -> str:
    """Write the profile of a task that becomes ready. A damaged one is plain, and is left aside in its turn."""
    try:
        return profile_text(profile_of(book, row))
    except (ValueError, TypeError, AttributeError):
        return ""


def has_short_line(book: Book, like: TaskRow) -> bool:
    """Tell whether workers might soon want more tasks like this one than are ready."""
    line = book.lines.get(line_of(like.lane, like.limits, like.site, first_profile(book, like)))
    return line is None or line.window.is_short


@lru_cache(maxsize=4096)
def _by_policy(text: str, priority: int, weight: int, has_deadline: bool) -> Profile:  # noqa: FBT001 - a cache key
    """Return the part of a profile that many tasks share. Any `run` stands for the task's own."""
    policy = policy_of(text)
    said = policy.model_dump_json(include={"requires", "spread", "together"}, exclude_defaults=True)
    asks = "" if said == "{}" else hashlib.blake2b(said.encode(), digest_size=8).hexdigest()
    guest = ("g" if policy.on_site_lost == "wait" else "G") if policy.portable else ""
    run = "*" if policy.spread or policy.together else ""
    return Profile(priority, policy.task_class, Amounts(weight), asks, run=run, marks=guest, has_deadline=has_deadline)
