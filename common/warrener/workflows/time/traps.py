"""Templates that are valid, and probably mean another time than they give."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from warrener.rules.time.schedule import Schedule
from warrener.values.json_text import Json
from warrener.values.problems import join
from warrener.workflows.templates.templates import texts

# A format with Z or %z names its zone, and misleads nobody.
_DATE_IN_UTC = re.compile(r"\brun\.logical_time\s{0,20}\|\s{0,20}date\b(?!\([^)]{0,100}(?:Z|%z))")


def schedule_warnings(definition: Mapping[str, Json], schedule: Schedule) -> Iterator[str]:
    """Yield the warnings of a schedule, and one for the first template that overlooks its zone."""
    yield from schedule.warnings
    places = (join(path) for path, text in texts(definition, ()) if _DATE_IN_UTC.search(text))
    if (zone := schedule.zone.key) not in ("UTC", "Etc/UTC") and (place := next(places, None)):
        yield (
            f"`run.logical_time | date` in {place[:200]} gives the day and hour of UTC; for those of the schedule write"
            f" `run.logical_time | shift(0, 'days', '{zone}') | date`, or name 'UTC' there if you mean it"
        )
