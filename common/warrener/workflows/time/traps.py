"""Definitions that are valid, and probably do something else with their schedule than their authors mean."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from warrener.rules.time.schedule import Schedule
from warrener.values.json_text import Json
from warrener.values.problems import join
from warrener.workflows.data.links import mentions
from warrener.workflows.templates.templates import texts

_DATE_IN_UTC = re.compile(
    r"""
    \brun\.logical_time \s{0,20}
    (?: \| \s{0,20} shift \( [^(),]{0,100} , [^(),]{0,100} \) \s{0,20} ){0,5}  # without a zone, it stays in UTC
    \| \s{0,20} date\b
    (?! \( [^)]{0,100} (?: Z | %z | ['"] \s{0,20} , ) )  # a format with Z or %z names its zone, as does an argument
    """,
    re.VERBOSE,
)


def schedule_warnings(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    """Yield the warnings of a schedule, and those of its workflow."""
    yield from schedule.warnings
    yield from _overlooked_zone(definition, schedule)
    if schedule.order == "newest_first" and (why := awaiting_own_past(definition)):
        yield f"with `order: newest_first`, {why}"


def awaiting_own_past(definition: Mapping[str, Json]) -> str | None:
    """Say why the runs of a workflow should start in their order; None if they need not."""
    produced = {one.dataset for one in mentions(definition, "produces")}
    for one in mentions(definition, "awaits"):
        if one.is_of_own_runs(definition) or one.dataset in produced:
            return f"{join(one.path)[:200]} may wait for an older run that waits for its turn; start the oldest first"
    return None


def _overlooked_zone(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    places = (join(path) for path, text in texts(definition, ()) if _DATE_IN_UTC.search(text))
    if (zone := schedule.zone.key) not in ("UTC", "Etc/UTC") and (place := next(places, None)):
        yield (
            f"`run.logical_time | date` in {place[:200]} gives the day and hour of UTC; for those of the schedule write"
            f" `run.logical_time | shift(0, 'days', '{zone}') | date`, or name 'UTC' there if you mean it"
        )
