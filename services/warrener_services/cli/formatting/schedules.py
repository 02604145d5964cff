"""Schedules, fires and backfills on the screen. Times are wall times of their schedule."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta, timezone

from warrener.api.schedules import BackfillView, ComingFire, FirePage, FireView, ScheduleDetail, ScheduleView
from warrener.core.json_utils import compact
from warrener.core.timezones import stamp, zone_names, zone_of
from warrener_services.cli.formatting.terminal import ago, now, one_line, say, say_aside, show_table, span, state_text

_WITHOUT_FIRES = {
    "ended": "Its schedule has no more fires.",
    "unscheduled": "It has no schedule; `warrener schedules trigger {}` starts a run.",
    "removed": "It is not deployed any more.",
    "damaged": "Its schedule cannot be read; deploy it again.",
}


def wall(moment: datetime, zone: str) -> str:
    """Write a moment as the clocks of a zone show it: `Tue 2026-12-01 02:30 EST`."""
    local = moment.astimezone(zone_of(zone if zone in zone_names() else "UTC"))
    return f"{local:%a %Y-%m-%d %H:%M}{f':{local:%S}' if local.second else ''} {local:%Z}"


def outlook(view: ScheduleView) -> str:
    """Say in a sentence when a workflow runs next."""
    if view.state == "paused":
        return f"It was paused {ago(view.paused_at)} by {one_line(view.paused_for)}"
    if view.held_back_since:
        return f"Its fires from {wall(view.held_back_since, view.zone)} on are held back by `max_waiting`."
    if not view.next:
        return _WITHOUT_FIRES.get(view.state, _WITHOUT_FIRES["ended"]).format(view.workflow)
    return f"Its next fire is {wall(view.next[0].logical_time, view.zone)}, in {_until(view.next[0].due_at)}."


def show_schedules(views: Sequence[ScheduleView]) -> None:
    """Show a line for each deployed workflow."""
    rows = [
        (
            one.workflow, str(one.version), one.state + f", {one.waiting:,} waiting" * bool(one.waiting), _when(one),
            _next(one),
        )
        for one in views
    ]  # fmt: skip
    show_table(("WORKFLOW", "VERSION", "STATE", "WHEN", "NEXT"), rows, right=("VERSION",))
    _warn_of_overdue(views)


def _next(view: ScheduleView) -> str:
    if view.held_back_since:
        return f"{wall(view.held_back_since, view.zone)}, held back"
    return wall(view.next[0].logical_time, view.zone) if view.next and view.state == "active" else ""


def show_schedule(view: ScheduleDetail) -> None:
    """Show a deployed workflow."""
    say(f"{view.workflow}, version {view.version}, of {view.owner}. {outlook(view)}")
    for name, value in (view.schedule or {}).items():
        say(f"  {name}: {one_line(value if isinstance(value, str) else compact(value))}")
    if view.going:
        say(f"Unfinished runs: {', '.join(view.going)}")
    if view.waiting:
        say(f"Fires that wait for a run to end, for a quota, or for the end of a pause: {view.waiting:,}")
    for one in view.backfills:
        say(progress(one))
    say()
    rows = [(str(one.version), (one.digest or "removed")[:12], one.by, ago(one.at)) for one in view.versions]
    show_table(("VERSION", "DIGEST", "BY", "DEPLOYED"), rows, right=("VERSION",))
    _warn_of_overdue([view])


def show_coming(fires: Sequence[ComingFire], zone: str) -> None:
    """Show fires by their wall time and in UTC, with their jitter if they have one."""
    columns = 2 + any(one.due_at != one.logical_time for one in fires)
    rows = [
        (wall(one.logical_time, zone), stamp(one.logical_time), span((one.due_at - one.logical_time).total_seconds()))
        for one in fires
    ]
    show_table(("LOGICAL TIME", "IN UTC", "JITTER")[:columns], [row[:columns] for row in rows])


def show_history(page: FirePage) -> None:
    """Show a part of a ledger."""
    if page.fires:
        rows = [
            (_stored_wall(one), state_text(one.run_state or one.state), one.run or "", ", ".join(_remarks(one)))
            for one in page.fires
        ]
        show_table(("LOGICAL TIME", "STATE", "RUN", "WHY"), rows)
    for one in page.folded:
        say(f"{one.day:%Y-%m-%d} (UTC): {one.started:,} started, {one.skipped:,} skipped")
    if not page.fires and not page.folded:
        say("There are no fires.")
    if page.next is not None:
        say_aside(f"Earlier ones: --before {stamp(page.next)}")


def progress(view: BackfillView) -> str:
    """Say how far a backfill is."""
    done = view.started - view.going + view.existing + view.refused
    left_out = "left out" if view.only_failed else "had a run"
    more = {"running": view.going, left_out: view.existing, "failed": view.failed, "refused": view.refused}
    counts = "".join(f", {number:,} {word}" for word, number in more.items() if number)
    return f"Backfill {view.id} is {view.state}: {done:,} of {view.total:,} done{counts}."


def _when(view: ScheduleView) -> str:
    fields = view.schedule or {}
    given = {name: fields[name] for name in ("cron", "every", "at") if fields.get(name)}
    parts = (f"{name} {'; '.join(one) if isinstance(one, list) else one}" for name, one in given.items())
    return one_line("; ".join(parts).removeprefix("cron "), 40)


def _until(moment: datetime) -> str:
    return span((moment - now()).total_seconds())


def _stored_wall(fire: FireView) -> str:
    return fire.logical_time.astimezone(timezone(timedelta(seconds=fire.offset_s))).isoformat(" ")


def _remarks(fire: FireView) -> Iterator[str]:
    if fire.origin.startswith("backfill:"):
        yield fire.origin.replace(":", " ")
    reason = "triggered" if fire.origin == "hand" else (fire.reason or "").replace("_", " ")
    if reason:
        yield (" " if (fire.detail or "").startswith("by ") else ": ").join(filter(None, (reason, fire.detail)))


def _warn_of_overdue(views: Sequence[ScheduleView]) -> None:
    for one in [view for view in views if view.overdue_since][:1]:
        due = f"{one.workflow} was due {ago(one.overdue_since)}"
        say_aside(f"warning: {due}, and no scheduler has decided that fire yet; see `warrener doctor`")
