"""The data of a task: its `awaits`, `produces`, `cache` and `defer`, as JSON with their defaults and open templates."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from typing import Literal, NamedTuple

from pydantic import BaseModel, Field, ValidationError, model_validator

from warrener.kinds import Kind
from warrener.rules.retries import PositiveDuration
from warrener.values.json_text import Json, compact
from warrener.values.problems import Path, Problem, findings, printable, show
from warrener.workflows.data.awaits import CONDITIONS, TEMPLATES, DataPath, Every, ShortText, TopicName, sort_of
from warrener.workflows.templates.templates import Template, compile_expression, compile_template
from warrener.workflows.written import Written, listed

MOST_CONDITIONS, MOST_PRODUCTS, MOST_CHECKS = 20, 100, 50
TOKEN_VARIABLE = "WARRENER_DEFER_TOKEN"  # noqa: S105 - its name
CACHED_VARIABLE = "WARRENER_CACHED"
_VARIABLES = {"defer": (TOKEN_VARIABLE, "{{ defer_token }}"), "cache": (CACHED_VARIABLE, "1")}
_OF_AN_ATTEMPT = re.compile(r"WARRENER_(?:RUN|TASK|ATTEMPT|CPUS|MEMORY|GPUS|WORKER)[A-Z_]*")


class Product(Written):
    """A partition that a task announces when it succeeds. A false one of `checks` blocks it; one of `warn` does not."""

    dataset: DataPath
    digest: ShortText | None = None
    uri: ShortText | None = None
    checks: dict[TopicName, ShortText] = Field(default={}, max_length=MOST_CHECKS // 2)
    warn: dict[TopicName, ShortText] = Field(default={}, max_length=MOST_CHECKS // 2)


class CacheFields(Written):
    """The same work is done once within a scope, for as long as `ttl` says.

    The default scope is `project` for the automatic key, and `task` for an explicit key.
    """

    key: ShortText = "auto"
    scope: Literal["task", "workflow", "owner", "project"] = "project"
    ttl: PositiveDuration = timedelta(days=30)
    version: int = Field(default=1, ge=0, le=2**31, strict=True)
    inputs: Literal["digest", "fast"] = "digest"

    @model_validator(mode="before")
    @classmethod
    def _narrow_explicit_key(cls, fields: Json) -> Json:
        is_explicit = isinstance(fields, dict) and fields.get("key", "auto") != "auto"
        return {"scope": "task", **fields} if is_explicit else fields


class DeferFields(Written):
    """A task may leave its end to an answer from outside. `every`: how often a framework is asked for its job."""

    timeout: PositiveDuration | None = None
    every: Every = timedelta(seconds=30)


def checked(model: type[BaseModel], raw: Json, path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Return fields with their defaults, without those that are null; nothing if they have problems."""
    try:
        return model.model_validate(raw).model_dump(mode="json", exclude_none=True)
    except ValidationError as error:
        problems.extend(problem for problem, _ in findings(error, model, path))
        return {}


def read_awaits(raw: Json, path: Path, problems: list[Problem]) -> list[dict[str, Json]]:
    """Read conditions."""
    found = []
    for place, one in _items(raw, MOST_CONDITIONS, (*path, "awaits"), problems):
        if (sort := sort_of(one)) is None:
            got = printable(", ".join(one)) if isinstance(one, dict) and one else show(one)
            says = f"expected a mapping with exactly one of {', '.join(CONDITIONS)}, got {got}"
            problems.append(Problem(place, says))
        else:
            found.append(checked(CONDITIONS[sort], one, place, problems))
    return found


def read_data(fields: Mapping[str, Json], kind: Kind, path: Path, problems: list[Problem]) -> dict[str, Json]:
    """Read the data of a task; it is empty for most."""
    products = _items(fields.get("produces"), MOST_PRODUCTS, (*path, "produces"), problems)
    data: dict[str, Json] = {
        "awaits": read_awaits(fields.get("awaits"), path, problems),
        "produces": [
            checked(Product, {"dataset": one} if isinstance(one, str) else one, at, problems) for at, one in products
        ],
    }
    for name, model, time in (("cache", CacheFields, "ttl"), ("defer", DeferFields, "timeout")):
        if not isinstance(raw := fields.get(name), dict | bool | None):
            problems.append(
                Problem((*path, name), f"expected true, or a mapping such as {{{time}: 7d}}, got {show(raw)}")
            )
        elif raw is not None and raw is not False:
            data[name] = checked(model, {} if raw is True else raw, (*path, name), problems)
    data = {name: value for name, value in data.items() if value}
    problems.extend(Problem((*path, name), says) for name, says in _clashes(data, fields, kind))
    return data


def _items(raw: Json, most: int, path: Path, problems: list[Problem]) -> list[tuple[Path, Json]]:
    items = [] if raw is None else listed(raw)
    if len(items) > most:
        problems.append(Problem(path, f"it has {len(items):,} items, and {most} are taken"))
    return [((*path, n), one) for n, one in enumerate(items[:most])]


def _clashes(data: Mapping[str, Json], fields: Mapping[str, Json], kind: Kind) -> Iterator[tuple[str, str]]:
    for name in ("cache", "defer"):
        if name in data and (kind not in (Kind.JOB, Kind.CALL) or any(map(fields.get, ("repeat", "adds", "abort_on")))):
            yield name, "it goes with a job or a call, and not with repeat, adds or abort_on"
    if "produces" in data and kind in (Kind.SWITCH, Kind.APPROVE):
        yield "produces", "only a task that does some work produces data"
    if "cache" in data and (found := _OF_AN_ATTEMPT.search(compact(fields.get(kind)))):
        yield (
            "cache",
            f"the task uses {found[0][:40]}, which is no part of its key: another run would get a wrong result",
        )


def with_data(section: dict[str, Json], kind: Kind, data: Mapping[str, Json]) -> dict[str, Json]:
    """Return a section as its data needs it: a call starts only once, and a job gets its variables."""
    if kind is Kind.CALL and ("cache" in data or "defer" in data):
        return {**section, "once": True}
    if kind is Kind.JOB and data.keys() & _VARIABLES and isinstance(env := section.get("env", {}), dict):
        return {**section, "env": env | dict(one for field, one in _VARIABLES.items() if field in data)}
    return section


class DataText(NamedTuple):
    """A template or an expression in the data of a task, and the names that only it knows."""

    path: Path
    text: str
    compiled: Callable[[str], Template]
    names: tuple[str, ...]


def texts_of(data: Mapping[str, Json]) -> Iterator[DataText]:
    """Yield the templates and expressions in the data of a task."""
    awaited = ("awaited",) * ("awaits" in data)
    for n, one in enumerate(data.get("awaits", ())):
        names = ("day",) * ("days" in one) + ("time",) * ("times" in one)
        yield from (DataText(("awaits", n, at), one[at], compile_template, names) for at in TEMPLATES if at in one)
        if "match" in one:
            yield DataText(("awaits", n, "match"), one["match"], compile_expression, ("event",))
    for n, one in enumerate(data.get("produces", ())):
        for at, value in one.items():
            if isinstance(value, str):
                yield DataText(("produces", n, at), value, compile_template, ("output", *awaited))
                continue
            for name, text in value.items():
                yield DataText(("produces", n, at, name), text, compile_expression, ("output", *awaited))
    if "cache" in data:
        yield DataText(("cache", "key"), data["cache"]["key"], compile_template, awaited)


def packed_data(data: Mapping[str, Json], item: str | None, followed: Collection[str] = ()) -> dict[str, Json]:
    """Return the parts of a packed section for this data.

    Of a map, whose `item` has this name, each item has the fields and products that speak of it, of its output,
    or of the map that is `followed` item by item.
    """
    if item is None:
        return {"data": data} if data else {}
    texts = [(one, one.compiled(one.text).asks) for one in texts_of(data)]
    uses = {
        one.path[:2]
        for one, asks in texts
        if asks.names & ({item} - {*one.names} | {"output"}) or asks.tasks & {*followed}
    }
    fields = {"cache", "defer", *(path[0] for path in uses)}
    if "awaits" in fields:
        uses |= {one.path[:2] for one, asks in texts if "awaited" in asks.names}
    parts: dict[str, Json] = {}
    for name, value in data.items():
        if name != "produces":
            parts.setdefault("item_data" if name in fields else "data", {})[name] = value
    for n, product in enumerate(data.get("produces", ())):
        part = parts.setdefault("item_data" if ("produces", n) in uses else "data", {})
        part.setdefault("produces", []).append(product)
    return parts
