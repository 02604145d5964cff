"""The conditions that wait for events and for data set partitions.

Events within a condition's `lookback` period count too, so an event may arrive before the task starts waiting for it.
"""

from __future__ import annotations

import json
from collections.abc import Container
from datetime import datetime
from functools import partial

from warrener.formats.timezones import format_timestamp
from warrener.workflows.templates.compiler import evaluate_condition
from warrener.workflows.templates.filters import TemplateOutputBudget
from warrener_services.control_plane.db.rows.events import (
    ANY_KEY,
    DatasetVersionRow,
    EventJournalEntryRow,
    TaskWaitRow,
    TaskWakeReason,
)
from warrener_services.control_plane.events.datasets import serialize_version
from warrener_services.control_plane.events.topics import format_topic, split_data_path
from warrener_services.control_plane.events.wait_conditions import (
    DatasetCondition,
    EventCondition,
    dump_conditions,
)
from warrener_services.scheduler.events.conditions.base import (
    MAX_INTEREST_KEYS,
    WaitCheckContext,
    WaitConditionResult,
    format_names,
)
from warrener_services.scheduler.events.data_templates import wrap_template_errors

_PAGE_SIZE = 200
_MAX_EXCERPT_LENGTH = 100


def check_events(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: EventCondition, taken: Container[int]
) -> WaitConditionResult:
    """Check whether the events that a task waits for have arrived, reading the journal from where the last check ended.

    `taken` holds the offsets of the events that the conditions of the same wait have already consumed.

    Raises:
        TaskFailedError: With the cause `TEMPLATE`, if `match` cannot be evaluated.
    """
    journal = check_context.journal
    progress = condition.progress
    found = condition.progress.found
    topics = {format_topic("event", wait.project, name): name for name in condition.names}
    needed = condition.first or len(topics)
    if progress.start_offset is None:
        progress.start_offset = journal.offset
    entries, progress.after = _read_next_entries(check_context, wait, condition, progress.start_offset)
    for entry in entries:
        is_free = entry.offset not in taken and (len(topics) == 1 or topics[entry.topic] not in found.values())
        if is_free and _matches(check_context, condition, entry):
            found[entry.offset] = topics[entry.topic]
            progress.events.append(json.loads(entry.body))
        elif is_free:
            progress.unmatched_count += 1
            progress.last_unmatched = _format_excerpt(entry)
        if len(found) == needed or journal.is_over_budget:
            progress.after = entry.offset
            break
    key = "" if condition.key is None else f" with the key {condition.key}"
    if len(found) == needed:
        events, progress.events = progress.events, []
        value = dict(zip(found.values(), events, strict=True)) if len(topics) > 1 else events
        value = events[0] if len(topics) == 1 and condition.first is None else value
        return WaitConditionResult(TaskWakeReason.MET, f"the event {format_names([*found.values()])}{key}", value)
    missing = [name for name in condition.names if len(topics) == 1 or name not in found.values()]
    summary = f"the event {format_names(missing)}{key}"
    if condition.match is not None:
        summary += f" matching {condition.match}"
    if needed > 1:
        summary += f" ({len(found)} of {needed} received)"
    if progress.unmatched_count:
        summary += f" ({progress.unmatched_count:,} did not match, most recently {progress.last_unmatched})"
    return WaitConditionResult(
        None,
        summary,
        interests=[(name, ANY_KEY if condition.key is None else condition.key) for name in topics],
        recheck_at=journal.now if progress.after < journal.offset else None,
    )


def _read_next_entries(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: EventCondition, start_offset: int
) -> tuple[list[EventJournalEntryRow], int]:
    """Return the next journal entries that an event condition must examine, and the offset that they are complete to.

    Entries after `start_offset` arrived during the wait, so they are included regardless of their timestamps.
    """
    rows = check_context.journal.rows
    after = condition.progress.after
    key = condition.key
    since = wait.at - condition.lookback
    pages = []
    for name in (format_topic("event", wait.project, item) for item in condition.names):
        page_start = after or 0
        if after is None and not key:
            page_start = check_context.get_or_compute((name, since), partial(rows.get_offset_before, name, since))
        pages.append(
            check_context.get_or_compute(
                (name, page_start, key), partial(rows.list_entries, name, page_start, _PAGE_SIZE, key)
            )
        )
    end = min((page[-1].offset for page, is_complete in pages if not is_complete), default=check_context.journal.offset)
    return sorted(
        item
        for page, _ in pages
        for item in page
        if item.offset <= end and (item.at >= since or item.offset > start_offset)
    ), end


def _matches(check_context: WaitCheckContext, condition: EventCondition, entry: EventJournalEntryRow) -> bool:
    if condition.match is None:
        return True
    with (
        wrap_template_errors(f"awaits, match, for the event {entry.offset}"),
        check_context.journal.limit_cpu(),
    ):
        return evaluate_condition(
            condition.match,
            {**condition.variables, "event": json.loads(entry.body)},
            TemplateOutputBudget(),
        )


def _format_excerpt(entry: EventJournalEntryRow) -> str:
    return (
        f"at {format_timestamp(entry.at.replace(microsecond=0))}: "
        f"{entry.body[:_MAX_EXCERPT_LENGTH]}{'…' * (len(entry.body) > _MAX_EXCERPT_LENGTH)}"
    )


EXPECTED_TOPIC_PREFIX = "promised:"
"""The prefix for a data set's topic, under which the tasks that will produce the data set are registered."""


def check_partitions(
    check_context: WaitCheckContext, wait: TaskWaitRow, condition: DatasetCondition
) -> WaitConditionResult:
    """Check whether enough of the data set partitions that a task waits for have a usable version."""
    return check_context.get_or_compute(
        (wait.project, dump_conditions([condition])),
        partial(_evaluate_partitions, check_context, wait.project, condition),
    )


def _evaluate_partitions(
    check_context: WaitCheckContext, project: str, condition: DatasetCondition
) -> WaitConditionResult:
    if not condition.paths:
        return WaitConditionResult(TaskWakeReason.MET, "an empty list of times", [])
    journal = check_context.journal
    partitions = {path: split_data_path(project, path) for path in condition.paths}
    newest = journal.rows.get_latest_versions(partitions.values())
    name = partitions[condition.paths[0]][0]
    blockers = {
        path: blocker
        for path, partition in partitions.items()
        if (blocker := _get_unusable_reason(newest.get(partition), condition, journal.now))
    }
    usable = [newest[partition] for path, partition in partitions.items() if path not in blockers]
    count = f" ({len(usable):,} of {len(partitions):,} available)" * condition.is_window
    if len(usable) >= (condition.at_least or len(partitions)):
        message = format_names([path for path in partitions if path not in blockers]) + count
        value = [*map(serialize_version, usable)] if condition.is_window else serialize_version(usable[0])
        return WaitConditionResult(TaskWakeReason.MET, message, value, read_offsets=[row.offset for row in usable])
    keys = [partitions[path][1] for path in blockers]
    producers = {
        row.wait.partition("/")[0]
        for row in journal.rows.interests.list_where_in("key", [*keys, ANY_KEY], topic=EXPECTED_TOPIC_PREFIX + name)
    }
    interests = [(name, key) for key in (keys if len(keys) <= MAX_INTEREST_KEYS else [ANY_KEY])]
    message = format_names([f"{path} ({blocker})" for path, blocker in blockers.items()]) + count
    message += f"; it is expected from run {format_names(sorted(producers))}" * bool(producers)
    return WaitConditionResult(None, message, interests=interests)


def _get_unusable_reason(version: DatasetVersionRow | None, condition: DatasetCondition, now: datetime) -> str | None:
    if version is None:
        return "not announced"
    return "too old" if condition.max_age and now - version.at > condition.max_age else None
