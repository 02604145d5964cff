"""Data sets, and the instances that an event names: expressions for lists of times.

The inputs of a coordinator become tasks that wait: for done-marks if a sensor sees them, else for announcements.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from warrener.core.json_utils import Json
from warrener.core.validation import printable
from warrener.workflow.importers.base import NOTHING, free_name
from warrener.workflow.importers.oozie.coordinator_schedule import (
    CALENDAR_FUNCTIONS,
    ENDS_OF,
    beginnings,
    calendar_length,
    grid_of,
)
from warrener.workflow.importers.oozie.coordinator_scope import (
    AS_OOZIE,
    NOMINAL,
    PropertyScope,
    constant,
    date_with,
    integer,
    read_time,
    unit_of,
    whole,
)
from warrener.workflow.importers.oozie.document import Element
from warrener.workflow.importers.oozie.expressions import Untranslatable, quoted
from warrener.workflow.importers.oozie.properties import Property
from warrener.workflow.templates.filters import date_format

_FIELDS = {"YEAR": "Y", "MONTH": "m", "DAY": "d", "HOUR": "H", "MINUTE": "M"}
_SOUGHT = 100
"""How many instances `latest` looks through."""


@dataclass(frozen=True, slots=True)
class OozieDataset:
    """A data set. `uri` is a format of the filter `date`; without a `done` mark the folder itself counts."""

    name: str
    grid: dict[str, Json]
    uri: str
    done: str
    param: str = ""
    """The parameter that has its grid, once an event uses it."""

    @property
    def is_local(self) -> bool:
        return self.uri.startswith(("/", "file:"))

    def path(self, time: str) -> str:
        """Return the template of the partition at a time."""
        return f"{self.name}/{{{{ {time} | {AS_OOZIE} }}}}"

    def place(self, times: str) -> str:
        """Return the expression of the URI at a time, or of a list of them."""
        return f"{times} | {date_with(self.uri)}"


class Instances(NamedTuple):
    """Instances, the newest first. `picks`: only these places among the existing ones are meant."""

    dataset: OozieDataset
    times: str
    picks: tuple[int, ...] = ()

    @property
    def condition(self) -> dict[str, Json]:
        """The wait for their announcements."""
        least = {"at_least": max(max(self.picks) + 1, -min(self.picks))} if self.picks else {}
        return {"dataset": self.dataset.path("time"), "times": f"{{{{ {self.times} }}}}", **least}


def read_dataset(element: Element, scope: PropertyScope) -> OozieDataset:
    """Read a `<dataset>`; raises Untranslatable and ValueError."""
    parts = {child.name: child.text for child in scope.only(element, "uri-template", "done-flag")}
    if not parts.get("uri-template"):
        raise Untranslatable("it lacks its <uri-template>")
    marks = {name: Property(element.line, f"\x01{letter}") for name, letter in _FIELDS.items()}  # no file has \x01
    uri = replace(scope, known={**scope.known, **marks}).text(parts["uri-template"])
    return OozieDataset(
        scope.attribute(element, "name"), grid_of(element, scope.moment(element, "initial-instance"), scope),
        date_format(uri.replace("%", "%%").replace("\x01", "%")), scope.text(parts.get("done-flag", "_SUCCESS")),
    )  # fmt: skip


def instances_of(event: Element, dataset: OozieDataset, scope: PropertyScope) -> Iterator[Instances]:
    """Yield the range of an event, or each of its single instances."""
    scope.only(event, "dataset", "instance", "start-instance", "end-instance")
    first, last = event.first("start-instance"), event.first("end-instance")
    if bool(first) != bool(last) or bool(first) == bool(event.first("instance")):
        raise Untranslatable("write either <instance>, or <start-instance> and <end-instance>")
    for begins, ends in [(first, last)] if first and last else [(one, one) for one in event.each("instance")]:
        (function, start), (other, end) = _call(begins, dataset, scope), _call(ends, dataset, scope)
        if {function, other} & {"coord:latest", "coord:future"}:
            if function != other:
                raise Untranslatable("latest() and future() have to stand at both ends of a range")
            if function == "coord:latest":
                scope.say(begins, f"it is sought among the {_SOUGHT} instances up to the nominal time")
            yield _existing(function, whole(constant(start[0])), [whole(constant(one)) for one in end], dataset)
            continue
        since = _time(function, start, dataset)
        if begins is ends and function != "coord:current":  # only the start of a range moves on to the next instance
            since += f" | step(0, params.{dataset.param})"
        yield Instances(dataset, f"{_time(other, end, dataset)} | back_to({since}, params.{dataset.param})")


def _call(element: Element, dataset: OozieDataset, scope: PropertyScope) -> tuple[str, list[str]]:
    """Return the function of an instance, with the expressions of its arguments.

    Each call is replaced by a placeholder before the text is evaluated, so that a condition can choose among several.
    """
    calls: dict[str, tuple[str, list[str]]] = {}

    def note(name: str, arguments: list[str]) -> str | None:
        if name in CALENDAR_FUNCTIONS:
            return calendar_length(name, arguments, dataset.grid["zone"])
        if not arguments or not re.fullmatch("coord:(current|offset|absolute|latest|future|endOf.*)", name):
            return None
        placeholder = f"\x01{len(calls)}"
        calls[placeholder] = name, arguments
        return quoted(placeholder)

    scope.verdicts.take(element.line, str(element))
    text = scope.text(element.text, note)
    if text in calls:
        return calls[text]
    if not text or "\x01" in text:
        raise Untranslatable("an instance is a time, or one function such as ${coord:current(0)}")
    return "coord:absolute", [quoted(text)]


def _time(function: str, arguments: list[str], dataset: OozieDataset) -> str:
    zone = dataset.grid["zone"]
    match function, arguments:
        case "coord:current", [number]:
            return f"{NOMINAL} | step({integer(number)}, params.{dataset.param})"
        case "coord:offset", [number, unit]:
            return f"{NOMINAL} | shift({integer(number)}, '{unit_of(constant(unit))}', '{zone}')"
        case "coord:absolute", [time]:
            return quoted(read_time(constant(time)))
        case _, [number] if function in ENDS_OF:
            return f"{NOMINAL} | step({whole(constant(number)) + 1}, {beginnings(ENDS_OF[function], zone)})"
    raise Untranslatable(f"{function}() takes other arguments")


def _existing(function: str, first: int, end: list[int], dataset: OozieDataset) -> Instances:
    grid = f"params.{dataset.param}"
    match function, end:
        case "coord:latest", [last] if -_SOUGHT < first <= last <= 0:
            times = f"{NOMINAL} | back_to({NOMINAL} | step({1 - _SOUGHT}, {grid}), {grid})"
            return Instances(dataset, times, tuple(range(-last, 1 - first)))
        case "coord:future", [last, limit] if 0 <= first <= last <= limit <= _SOUGHT:
            times = f"{NOMINAL} | step({limit}, {grid}) | back_to({NOMINAL} | step(0, {grid}), {grid})"
            return Instances(dataset, times, tuple(range(-1 - first, -2 - last, -1)))
    raise Untranslatable(f"latest(n) looks back, and future(n, limit) ahead, by up to {_SOUGHT} instances")


DataEvents = Mapping[str, tuple[Element, Sequence[Instances]]]
_MOST_TASKS = 1_000


@dataclass
class InputWriter:
    """Writes the tasks before the action. `terms`: the fields that each condition has."""

    events: DataEvents
    scope: PropertyScope
    terms: Mapping[str, Json]
    tasks: dict[str, Json] = field(default_factory=dict)
    sought: list[Instances] = field(default_factory=list)
    """Those that the action itself awaits, because it has to know which of them exist."""
    has_choice: bool = False

    def needs(self, logic: Element | None) -> list[str]:
        """Write the tasks; return those that the action needs."""
        if logic is not None:
            return self._logic(logic, None)
        needs = []
        for name, (element, _) in self.events.items():
            with self.scope.at(element):
                needs += self._input(name, None)
        return needs

    def places(self, one: Instances) -> str:
        """Return the expression of the URIs of instances, with commas between them."""
        times = one.times
        if one.picks:
            if one not in self.sought:
                raise Untranslatable("nothing waits for this input, so latest() and future() have no value")
            times = f"[{', '.join(f'awaited[{self.sought.index(one)}][{n}].partition' for n in one.picks)}]"
        return f"({one.dataset.place(times)} | join(','))"

    def _logic(self, parent: Element, inherited: int | None) -> list[str]:
        """Return a task for each child of an element."""
        needs = []
        for child in self.scope.only(parent, "and", "or", "data-in"):
            with self.scope.at(child):
                least = whole(self.scope.attribute(child, "min")) if "min" in child.attributes else inherited
                if "wait" in child.attributes:
                    self.scope.say(child, "the action starts as soon as `min` is met, without `wait`")
                if child.name == "or" or least is not None:
                    self.scope.say(child, "dataIn() names all instances of an input, also the missing ones")
                self.has_choice |= child.name == "or"
                if child.name == "data-in":
                    found = self._input(self.scope.attribute(child, "dataset"), least)
                else:
                    found = self._logic(child, least)
                joint = {"needs": found, **({"join": "any"} if child.name == "or" and found else {})}
                needs.append(found[0] if len(found) == 1 else self._task(child.name, joint))
        return needs

    def _input(self, name: str, least: int | None) -> list[str]:
        if name not in self.events:
            raise Untranslatable(f"the input '{printable(name)}' is missing, or was not carried over")
        (element, parts), needs = self.events[name], []
        if least is not None and len(parts) > 1:
            raise Untranslatable("`min` counts within one range here: write <start-instance> and <end-instance>")
        for one in parts if least != 0 else ():
            dataset = one.dataset
            if dataset.is_local and least is None and not one.picks:
                sensor = {"file": "{{ item }}", **({"done": dataset.done} if dataset.done else {}), **self.terms}
                needs.append(self._task(name, {"for_each": dataset.place(one.times), "awaits": [sensor]}))
                continue
            says = f"an imported coordinator has to make it, or `warrener announce {dataset.name}/2027-01-31T00:00Z`"
            self.scope.say(element, f"each instance counts by its announcement, not by its done-flag: {says}")
            if one.picks and (self.has_choice or least):
                raise Untranslatable("latest() and future() go with neither <or> nor `min` here")
            if one.picks:
                self.sought.append(one)
            else:
                condition = {**one.condition, **self.terms, **({"at_least": least} if least else {})}
                needs.append(self._task(name, {"awaits": [condition]}))
        return needs

    def _task(self, wanted: str, fields: Mapping[str, Json]) -> str:
        if len(self.tasks) >= _MOST_TASKS:
            raise Untranslatable(f"a coordinator has at most {_MOST_TASKS:,} waits here; write ranges")
        name = free_name(f"await-{re.sub('[^A-Za-z0-9]', '-', wanted[:40])}".rstrip("-"), self.tasks)
        self.tasks[name] = {**fields, "job": dict(NOTHING)}
        return name
