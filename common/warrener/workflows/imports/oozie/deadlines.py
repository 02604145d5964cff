"""The SLA of an action or of a workflow: `should-end` becomes a deadline."""

from __future__ import annotations

import re

from warrener.values.json_text import Json
from warrener.workflows.imports.oozie.document import Element
from warrener.workflows.imports.oozie.parameters import Parameters
from warrener.workflows.imports.verdicts import Answer, Verdicts

_MINUTES = {None: 1, "MINUTES": 1, "HOURS": 60, "DAYS": 24 * 60}
_LONGEST_MINUTES = 365 * _MINUTES["DAYS"]
_PRODUCT = re.compile(r"\$\{\s*([\w.-]{1,200})(?:\s*\*\s*(MINUTES|HOURS|DAYS))?\s*\}")
_NUMBER = re.compile(r"[0-9]{1,9}")


def deadline_of(
    parent: Element, parameters: Parameters, verdicts: Verdicts, since: str = "the beginning of the run"
) -> dict[str, Json]:
    """Return the field `deadline` for the `<sla:info>` within an element; empty if there is none."""
    info = parent.first("info")
    if info is None:
        return {}
    verdicts.take(info.line, str(info))
    end = info.first("should-end")
    minutes = None if end is None else _minutes(end.text, parameters)
    if minutes is None or minutes > _LONGEST_MINUTES:
        says = "<should-end> is no known number of minutes within a year: write deadline into the workflow"
        verdicts.judge(info.line, Answer.LEFT_OUT, says)
        return {}
    verdicts.judge(info.line, Answer.PARTLY, f"only <should-end> is kept: a deadline, from {since}")
    return {"deadline": f"{minutes}m"}


def _minutes(text: str, parameters: Parameters) -> int | None:
    """Read `30`, `${limit}` or `${2 * HOURS}`; None for anything else."""
    number, unit = text, None
    if product := _PRODUCT.fullmatch(text):
        number, unit = parameters.filled(f"${{{product[1]}}}") or product[1], product[2]
    return int(number) * _MINUTES[unit] if _NUMBER.fullmatch(number) else None
