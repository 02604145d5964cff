"""An entry as one consumer sees it. Pure, but for the filters of adapters."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from pydantic_core import from_json

from warrener.errors import Cause, TaskFailed
from warrener.framework.overruns import in_time
from warrener.framework.registry import adapter_of, blaming
from warrener.rules.data.partitions import fits, grade
from warrener.store.dispatch import EntryRow, Uptake
from warrener.values.json_text import Json
from warrener.values.problems import not_json
from warrener.workflows.data.consumers import MOST_EVENT_BYTES
from warrener.workflows.data.filling import placed, text_of
from warrener.workflows.templates.filters import Budget, Effort
from warrener.workflows.templates.templates import compile_expression, truth


class ReadEntry(NamedTuple):
    """An entry with the names of its expressions. It has an `outcome` if it goes no further.

    `patterns`: the places of the trigger's data sets that it fits. `group`: its key of `batch` or `debounce`.
    `cost`: that of its expressions.
    """

    entry: EntryRow
    names: Mapping[str, Json]
    patterns: frozenset[int] = frozenset()
    key: str | None = None
    group: str = ""
    outcome: Uptake | None = None
    detail: str = ""
    cost: int = 0

    @property
    def version(self) -> int | None:
        """The offset of the version that it announces."""
        return self.names["announcement"]["offset"] if "announcement" in self.names else None


def event_body(raw: bytes, headers: Mapping[str, str]) -> str:
    """Write an event for the journal, byte for byte. Of one that no source could take, the beginning is kept."""
    body = {"raw": raw[:MOST_EVENT_BYTES].decode(errors="surrogateescape"), "headers": dict(headers)}
    return json.dumps({**body, "size_bytes": len(raw)} if len(raw) > MOST_EVENT_BYTES else body)


def read_entry(rule: Mapping[str, Json], entry: EntryRow, work: Effort) -> ReadEntry | None:
    """Read an entry by a rule; None for one that does not concern a trigger."""
    body, budget, found = json.loads(entry.body), Budget(work=work), ReadEntry(entry, {})
    if "datasets" in rule:
        value = body["value"]
        path = "/".join([value["dataset"], *value["segments"]])
        patterns = frozenset(n for n, pattern in enumerate(rule["datasets"]) if fits(pattern, path))
        if not patterns or not body["from"] < grade(rule["needs"]) <= body["to"]:
            says = "a check blocks its version" if body["state"] == "blocked" else "its version is not checked yet"
            is_announcement = patterns and entry.offset == value["offset"]
            return found._replace(outcome=Uptake.FILTERED, detail=says) if is_announcement else None
        found = ReadEntry(entry, {"announcement": value, "partition": value["partition"]}, patterns, value["partition"])
    try:
        names = found.names or {"event": _event(body, rule["max_bytes"]), "headers": body["headers"]}
        with placed("filter"):
            if "filter" in rule and not truth(rule["filter"], names, budget):
                return found._replace(outcome=Uptake.FILTERED)
        if framework := rule.get("map", {}).get("framework"):
            with blaming(f"the filter of {framework}"):
                matters = partial(adapter_of(framework).filter, names["event"], names["headers"])
                if not in_time(framework, matters, work.count):
                    return found._replace(outcome=Uptake.FILTERED)
        groups = (_key(rule[name], names, budget, f"{name}.key") for name in ("batch", "debounce") if name in rule)
        key = _key(rule, names, budget, "key") or found.key
        return found._replace(names=names, key=key, group=next(groups, "") or "", cost=work.done)
    except TaskFailed as error:
        return found._replace(outcome=Uptake.DEAD, detail=str(error))


def _event(body: Mapping[str, Json], max_bytes: int) -> Json:
    raw = body["raw"].encode(errors="surrogateescape")
    if (size_bytes := body.get("size_bytes", len(raw))) > max_bytes:
        raise TaskFailed(Cause.REFUSED, f"the event has {size_bytes:,} bytes, and max_bytes is {max_bytes:,}")
    with placed("the event is no JSON"):
        value = from_json(raw, allow_inf_nan=False)
        for problem in not_json(value):
            raise ValueError(problem.says)
    return value


def _key(fields: Mapping[str, Json], names: Mapping[str, Json], budget: Budget, place: str) -> str | None:
    if "key" not in fields:
        return None
    with placed(place):
        if not (key := text_of(compile_expression(fields["key"]), names, budget, "key")):
            raise ValueError("it is empty, and events that have nothing alike would share it")
    return key
