"""The conditions that wait for events and for data set partitions.

Events within a condition's `lookback` period count too, so an event may arrive before the task starts waiting for it.
"""

from __future__ import annotations

import json
from datetime import datetime
from functools import partial

from warrener.core.json_utils import dump_json
from warrener.core.timezones import SECOND, format_timestamp
from warrener.db.rows.events import ANY_KEY, INHERITANCE_TOPIC, DatasetVersionRow, JournalEntryRow, WaitRow, WakeReason
from warrener.events.datasets import serialize_version
from warrener.events.topics import format_topic, split_data_path
from warrener.scheduling.partitions import rank_version_state
from warrener.workflow.templates.compiler import evaluate_condition
from warrener.workflow.templates.filters import RenderBudget
from warrener_services.scheduler.events.conditions.base import (
    MAX_INTEREST_KEYS,
    CheckContext,
    ConditionResult,
    JsonObject,
    format_names,
)
from warrener_services.scheduler.events.rendering import wrap_template_errors

_PAGE_SIZE = 200
_MAX_EXCERPT_LENGTH = 100
_EVENT_COST, _CHARACTER_COST = 20_000, 50


def check_events(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, progress: JsonObject
) -> ConditionResult:
    """Scan the events after the wait's last offset.

    `progress["taken"]` holds the offsets of the events that other conditions of the same wait have consumed.

    Raises:
        TaskFailedError: With the cause `TEMPLATE`, if `match` cannot be evaluated.
    """
    journal = check_context.journal
    topics = {format_topic("event", wait.project, name): name for name in condition["event"]}
    needed, found = condition.get("first", len(topics)), [*progress.get("found", ())]
    start_offset = progress.get("start_offset", journal.offset)
    unmatched, last = progress.get("unmatched", (0, ""))
    entries, after = _read_next_entries(check_context, wait, condition, progress.get("after"), start_offset)
    for entry in entries:
        is_new = len(topics) == 1 or all(name != topics[entry.topic] for _, name in found)
        is_free = is_new and entry.offset not in progress["taken"]
        if is_free and _matches(check_context, condition, entry):
            found.append([entry.offset, topics[entry.topic]])
            progress = {**progress, "events": [*progress.get("events", ()), json.loads(entry.body)]}
        elif is_free:
            unmatched, last = unmatched + 1, _format_excerpt(entry)
        if len(found) == needed or journal.is_over_budget:
            after = entry.offset
            break
    events, key = progress.get("events", []), f" with the key {condition['key']}" if "key" in condition else ""
    if len(found) == needed:
        value = dict(zip((name for _, name in found), events, strict=True)) if len(topics) > 1 else events
        value = events[0] if len(topics) == 1 and "first" not in condition else value
        return ConditionResult(
            WakeReason.MET, f"the event {format_names([name for _, name in found])}{key}", value, {"found": found}
        )
    missing = [
        name for name in condition["event"] if len(topics) == 1 or all(name != found_name for _, found_name in found)
    ]
    summary = f"the event {format_names(missing)}{key}" + (
        f" matching {condition['match']}" if "match" in condition else ""
    )
    summary += f" ({len(found)} of {needed} received)" * (needed > 1)
    return ConditionResult(
        None,
        summary + f" ({unmatched:,} did not match, most recently {last})" * bool(unmatched),
        None,
        {
            "start_offset": start_offset,
            "after": after,
            "found": found,
            "events": events,
            "unmatched": [unmatched, last],
        },
        [(name, condition.get("key", ANY_KEY)) for name in topics],
        journal.now if after < journal.offset else None,
    )


def _read_next_entries(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, after: int | None, start_offset: int
) -> tuple[list[JournalEntryRow], int]:
    """Return the next entries in offset order, and the offset up to which the list is complete.

    Entries after `start_offset` arrived during the wait, so they are included regardless of their timestamps.
    """
    rows = check_context.journal.rows
    since = wait.at - condition["lookback"] * SECOND
    key = condition.get("key")
    pages = []
    for name in (format_topic("event", wait.project, item) for item in condition["event"]):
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


def _matches(check_context: CheckContext, condition: JsonObject, entry: JournalEntryRow) -> bool:
    check_context.journal.cost += _EVENT_COST + _CHARACTER_COST * (len(entry.body) + len(condition.get("match", "")))
    if "match" not in condition:
        return True
    with (
        wrap_template_errors(f"awaits, match, for the event {entry.offset}"),
        check_context.journal.open_budget() as eval_budget,
    ):
        return evaluate_condition(
            condition["match"],
            {**condition["known"], "event": json.loads(entry.body)},
            RenderBudget(eval_budget=eval_budget),
        )


def _format_excerpt(entry: JournalEntryRow) -> str:
    return (
        f"at {format_timestamp(entry.at.replace(microsecond=0))}: "
        f"{entry.body[:_MAX_EXCERPT_LENGTH]}{'…' * (len(entry.body) > _MAX_EXCERPT_LENGTH)}"
    )


EXPECTED_TOPIC_PREFIX = "promised:"
"""The prefix for a data set's topic, under which the tasks that will produce the data set are registered."""
_PARTITION_COST = 30_000


def check_partitions(
    check_context: CheckContext, wait: WaitRow, condition: JsonObject, _: JsonObject
) -> ConditionResult:
    """Check whether enough partitions have a usable version.

    The runs that are expected to produce the missing partitions inherit the waiting task's priority.
    """
    return check_context.get_or_compute(
        (wait.project, dump_json(condition)), partial(_evaluate_partitions, check_context, wait.project, condition)
    )


def _evaluate_partitions(check_context: CheckContext, project: str, condition: JsonObject) -> ConditionResult:
    if not condition["dataset"]:
        return ConditionResult(WakeReason.MET, "an empty list of times", [])
    journal, partitions = check_context.journal, {path: split_data_path(project, path) for path in condition["dataset"]}
    journal.cost += _PARTITION_COST * len(partitions)
    newest, name = journal.rows.get_latest_versions(partitions.values()), partitions[condition["dataset"][0]][0]
    blockers = {
        path: blocker
        for path, partition in partitions.items()
        if (blocker := _get_unusable_reason(newest.get(partition), condition, journal.now))
    }
    usable = [newest[partition] for path, partition in partitions.items() if path not in blockers]
    is_window = "days" in condition or "times" in condition
    count = f" ({len(usable):,} of {len(partitions):,} available)" * is_window
    if len(usable) >= condition.get("at_least", len(partitions)):
        message = format_names([path for path in partitions if path not in blockers]) + count
        value = [*map(serialize_version, usable)] if is_window else serialize_version(usable[0])
        return ConditionResult(WakeReason.MET, message, value, read_offsets=[row.offset for row in usable])
    keys = [partitions[path][1] for path in blockers]
    producers = {
        row.wait.partition("/")[0]
        for row in journal.rows.interests.list_where_in("key", [*keys, ANY_KEY], topic=EXPECTED_TOPIC_PREFIX + name)
    }
    interests = [(name, key) for key in (keys if len(keys) <= MAX_INTEREST_KEYS else [ANY_KEY])]
    message = format_names([f"{path} ({blocker})" for path, blocker in blockers.items()]) + count
    message += f"; it is expected from run {format_names(sorted(producers))}" * bool(producers)
    return ConditionResult(
        None, message, interests=interests + [(INHERITANCE_TOPIC, run) for run in sorted(producers)[:MAX_INTEREST_KEYS]]
    )


def _get_unusable_reason(version: DatasetVersionRow | None, condition: JsonObject, now: datetime) -> str | None:
    if version is None:
        return "not announced"
    if rank_version_state(version.state) < rank_version_state(condition["quality"]):
        return "not checked" if rank_version_state(version.state) else version.state
    return "too old" if "max_age" in condition and now - version.at > condition["max_age"] * SECOND else None
