"""Print schedules and their occurrences. Times are shown in the schedule's time zone."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta, timezone

from warrener.api.schedules import (
    ScheduleDetailView,
    ScheduleOccurrencePage,
    ScheduleOccurrenceView,
    ScheduleView,
    UpcomingOccurrenceView,
)
from warrener.formats.durations import format_duration
from warrener.formats.json_utils import dump_json
from warrener.formats.timezones import format_timestamp, get_timezone, list_timezone_names
from warrener_services.cli.formatting.statuses import print_reasons
from warrener_services.cli.formatting.terminal import (
    format_age,
    format_one_line,
    now,
    print_line,
    print_stderr,
    print_table,
    render_state,
)

_NO_OCCURRENCE_MESSAGES = {
    "ended": "Its schedule has no more occurrences.",
    "unscheduled": "It has no schedule; `warrener workflows trigger {}` starts a run.",
    "removed": "It is no longer deployed.",
    "damaged": "Its schedule cannot be read; deploy it again.",
}


def format_local_time(moment: datetime, zone: str) -> str:
    """Format a time in the given time zone, such as `Tue 2026-12-01 02:30 EST`."""
    local = moment.astimezone(get_timezone(zone if zone in list_timezone_names() else "UTC"))
    return f"{local:%a %Y-%m-%d %H:%M}{f':{local:%S}' if local.second else ''} {local:%Z}"


def describe_next_occurrence(view: ScheduleView) -> str:
    """Return a sentence that says when a workflow will run next."""
    if view.state == "paused":
        return f"It was paused {format_age(view.paused_at)} by {format_one_line(view.pause_reason)}"
    if view.rejection and view.next:
        return f"It cannot run, because {format_one_line(view.rejection, 1_000)}."
    if view.held_back_since:
        return (
            f"Its occurrences since {format_local_time(view.held_back_since, view.zone)} are held back by "
            "`max_waiting`."
        )
    if not view.next:
        return _NO_OCCURRENCE_MESSAGES.get(view.state, _NO_OCCURRENCE_MESSAGES["ended"]).format(view.workflow)
    return (
        f"It next fires on {format_local_time(view.next[0].logical_time, view.zone)}, "
        f"in {_format_time_until(view.next[0].due_at)}."
    )


def print_schedules(views: Sequence[ScheduleView]) -> None:
    """Print a table with one row per deployed workflow."""
    rows = [
        (
            item.workflow,
            str(item.version),
            (item.status.label.lower() if item.status.reasons else item.state)
            + f", {item.waiting:,} waiting" * bool(item.waiting),
            _format_recurrence(item),
            _format_next_time(item),
        )
        for item in views
    ]
    empty = "No workflow is deployed. `warrener deploy FILE` deploys one."
    print_table(("WORKFLOW", "VERSION", "STATE", "WHEN", "NEXT"), rows, right=("VERSION",), empty=empty)
    _warn_if_overdue(views)


def _format_next_time(view: ScheduleView) -> str:
    if view.held_back_since:
        return f"{format_local_time(view.held_back_since, view.zone)}, held back"
    is_active = view.state == "active" and not view.rejection
    return format_local_time(view.next[0].logical_time, view.zone) if view.next and is_active else ""


def print_schedule(view: ScheduleDetailView) -> None:
    """Print the details of a deployed workflow."""
    print_line(f"{view.workflow}, version {view.version}, owned by {view.owner}. {describe_next_occurrence(view)}")
    for name, value in (view.schedule or {}).items():
        print_line(f"  {name}: {format_one_line(value if isinstance(value, str) else dump_json(value))}")
    if view.active_runs:
        print_line(f"Unfinished runs: {', '.join(view.active_runs)}")
    if view.status.reasons:
        print_line(f"State: {view.status.label}")
        print_reasons(view.status)
    print_line()
    rows = [
        (str(item.version), (item.digest or "removed")[:12], item.by, format_age(item.at)) for item in view.versions
    ]
    print_table(("VERSION", "DIGEST", "BY", "DEPLOYED"), rows, right=("VERSION",))


def print_upcoming(occurrences: Sequence[UpcomingOccurrenceView], zone: str) -> None:
    """Print upcoming occurrences in local time and in UTC, with their jitter if there is any."""
    columns = 2 + any(item.due_at != item.logical_time for item in occurrences)
    rows = [
        (
            format_local_time(item.logical_time, zone),
            format_timestamp(item.logical_time),
            format_duration((item.due_at - item.logical_time).total_seconds()),
        )
        for item in occurrences
    ]
    print_table(("LOGICAL TIME", "IN UTC", "JITTER")[:columns], [row[:columns] for row in rows])


def print_history(page: ScheduleOccurrencePage) -> None:
    """Print one page of a schedule's history."""
    if page.occurrences:
        rows = [
            (
                _format_stored_time(item),
                render_state(item.run_state or item.state),
                item.run or "",
                ", ".join(_list_occurrence_notes(item)),
            )
            for item in page.occurrences
        ]
        print_table(("LOGICAL TIME", "STATE", "RUN", "REASON"), rows)
    for item in page.compacted:
        print_line(f"{item.day:%Y-%m-%d} (UTC): {item.started:,} started, {item.skipped:,} skipped")
    if not page.occurrences and not page.compacted:
        print_line("There are no occurrences.")
    if page.next is not None:
        print_stderr(f"For earlier occurrences, add --before {format_timestamp(page.next)}")


def _format_recurrence(view: ScheduleView) -> str:
    fields = view.schedule or {}
    given = {name: fields[name] for name in ("cron", "every", "at") if fields.get(name)}
    parts = (f"{name} {'; '.join(item) if isinstance(item, list) else item}" for name, item in given.items())
    return format_one_line("; ".join(parts).removeprefix("cron "), 40)


def _format_time_until(moment: datetime) -> str:
    return format_duration((moment - now()).total_seconds())


def _format_stored_time(occurrence: ScheduleOccurrenceView) -> str:
    return occurrence.logical_time.astimezone(timezone(timedelta(seconds=occurrence.offset_s))).isoformat(" ")


def _list_occurrence_notes(occurrence: ScheduleOccurrenceView) -> Iterator[str]:
    if occurrence.origin_type == "backfill":
        yield "backfill"
    if occurrence.triggered_by is not None:
        yield f"triggered by {occurrence.triggered_by}"
    elif occurrence.superseded_by is not None:
        yield f"superseded by the occurrence at {format_timestamp(occurrence.superseded_by)}"
    elif occurrence.reason:
        yield ": ".join(filter(None, (occurrence.reason.replace("_", " "), occurrence.detail)))


def _warn_if_overdue(views: Sequence[ScheduleView]) -> None:
    for item in [view for view in views if view.overdue_since][:1]:
        due = f"{item.workflow} was due {format_age(item.overdue_since)}"
        print_stderr(f"warning: {due}, but no scheduler has processed that occurrence yet; see `warrener admin doctor`")
