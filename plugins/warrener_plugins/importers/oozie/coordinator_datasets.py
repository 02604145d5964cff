"""Translates the data sets and input events of an Oozie coordinator.

The data set instances that an event refers to become an expression that yields a list of times. Each input becomes a
waiting task. It waits for the done flag if a file sensor can see it, and otherwise for a data set announcement.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener.workflows.templates.filters import validate_date_format
from warrener_plugins.importers.base import NOOP_JOB, make_unique_name
from warrener_plugins.importers.oozie.coordinator_expressions import (
    NOMINAL_TIME,
    OOZIE_TIME_FILTER,
    CoordinatorExpressionEvaluator,
    build_date_filter,
    build_int_expression,
    evaluate_constant,
    parse_int,
    parse_oozie_time,
    parse_time_unit,
)
from warrener_plugins.importers.oozie.coordinator_schedule import (
    CALENDAR_FUNCTIONS,
    END_OF_FUNCTIONS,
    build_unit_grid,
    parse_grid,
    translate_calendar_function,
)
from warrener_plugins.importers.oozie.expressions import UntranslatableError, quote_literal
from warrener_plugins.importers.oozie.properties import OozieProperty
from warrener_plugins.importers.oozie.xml_parser import XmlElement

_URI_TIME_FIELDS = {"YEAR": "Y", "MONTH": "m", "DAY": "d", "HOUR": "H", "MINUTE": "M"}
_MAX_SEARCHED_INSTANCES = 100
"""The maximum number of instances that `latest()` and `future()` search."""


@dataclass(frozen=True, slots=True)
class OozieDataset:
    """An Oozie data set: a series of directories (instances), one for each time in a regular series.

    `uri` is a format string for the `date` filter. If `done_flag` is empty, an instance is ready when its directory
    exists.
    """

    name: str
    grid: dict[str, Json]
    uri: str
    done_flag: str
    param: str = ""
    """The workflow parameter that holds the data set's time grid. It is set when an event uses the data set."""

    @property
    def is_local(self) -> bool:
        return self.uri.startswith(("/", "file:"))

    def build_path_template(self, time: str) -> str:
        """Return a template for the path of the data set's partition at the time that the expression `time` gives."""
        return f"{self.name}/{{{{ {time} | {OOZIE_TIME_FILTER} }}}}"

    def build_uri_expression(self, times: str) -> str:
        """Return an expression for the URI at a time, or for the URIs at a list of times."""
        return f"{times} | {build_date_filter(self.uri)}"


class DatasetInstanceRange(NamedTuple):
    """The instances (time slices) of an Oozie data set that an input or output refers to.

    `times` is an expression that lists their times, newest first.

    If `selected` is not empty, the range refers only to these positions among the instances that exist.
    """

    dataset: OozieDataset
    times: str
    selected: tuple[int, ...] = ()

    @property
    def condition(self) -> dict[str, Json]:
        """The `awaits` condition that waits for the instances to be announced."""
        minimum = {"at_least": max(max(self.selected) + 1, -min(self.selected))} if self.selected else {}
        return {"dataset": self.dataset.build_path_template("time"), "times": f"{{{{ {self.times} }}}}", **minimum}


def parse_dataset(element: XmlElement, scope: CoordinatorExpressionEvaluator) -> OozieDataset:
    """Parse a `<dataset>` element. Raise `UntranslatableError` or `ValueError` if that is not possible."""
    parts = {child.name: child.text for child in scope.filter_children(element, "uri-template", "done-flag")}
    if not parts.get("uri-template"):
        raise UntranslatableError("<uri-template> is missing")
    placeholders = {
        name: OozieProperty(element.line, f"\x01{char}") for name, char in _URI_TIME_FIELDS.items()
    }  # The marker \x01 cannot occur in a source file.
    uri = replace(scope, properties={**scope.properties, **placeholders}).evaluate(parts["uri-template"])
    return OozieDataset(
        scope.get_attribute(element, "name"),
        parse_grid(element, scope.get_time(element, "initial-instance"), scope),
        validate_date_format(uri.replace("%", "%%").replace("\x01", "%")),
        scope.evaluate(parts.get("done-flag", "_SUCCESS")),
    )


def parse_instances(
    event: XmlElement, dataset: OozieDataset, scope: CoordinatorExpressionEvaluator
) -> Iterator[DatasetInstanceRange]:
    """Yield the ranges of data set instances that a `<data-in>` or `<data-out>` element refers to.

    A `<start-instance>` with an `<end-instance>` gives one range, and so does each `<instance>`.
    """
    scope.filter_children(event, "dataset", "instance", "start-instance", "end-instance")
    first, last = event.find("start-instance"), event.find("end-instance")
    if bool(first) != bool(last) or bool(first) == bool(event.find("instance")):
        raise UntranslatableError("write either <instance>, or <start-instance> and <end-instance>")
    for start_element, end_element in (
        [(first, last)] if first and last else [(entry, entry) for entry in event.find_all("instance")]
    ):
        (function, start), (other, end) = (
            _parse_instance_call(start_element, dataset, scope),
            _parse_instance_call(end_element, dataset, scope),
        )
        if {function, other} & {"coord:latest", "coord:future"}:
            if function != other:
                raise UntranslatableError("latest() or future() must be used at both ends of a range, or at neither")
            if function == "coord:latest":
                scope.add_note(
                    start_element, f"only the {_MAX_SEARCHED_INSTANCES} instances up to the nominal time are searched"
                )
            yield _build_searched_range(
                function,
                parse_int(evaluate_constant(start[0])),
                [parse_int(evaluate_constant(entry)) for entry in end],
                dataset,
            )
            continue
        since = _build_time_expression(function, start, dataset)
        if (
            start_element is end_element and function != "coord:current"
        ):  # A single instance rounds down to the grid. Only the start of a range rounds up to the next instance.
            since += f" | step(0, params.{dataset.param})"
        yield DatasetInstanceRange(
            dataset, f"{_build_time_expression(other, end, dataset)} | back_to({since}, params.{dataset.param})"
        )


def _parse_instance_call(
    element: XmlElement, dataset: OozieDataset, scope: CoordinatorExpressionEvaluator
) -> tuple[str, list[str]]:
    """Parse an `<instance>` such as `${coord:current(-1)}`. Return the function's name and its argument expressions.

    Each call is replaced by a placeholder before the text is evaluated, so that a conditional can choose among several
    calls.
    """
    calls: dict[str, tuple[str, list[str]]] = {}

    def record_call(name: str, arguments: list[str]) -> str | None:
        if name in CALENDAR_FUNCTIONS:
            return translate_calendar_function(name, arguments, dataset.grid["zone"])
        if not arguments or not re.fullmatch("coord:(current|offset|absolute|latest|future|endOf.*)", name):
            return None
        placeholder = f"\x01{len(calls)}"
        calls[placeholder] = name, arguments
        return quote_literal(placeholder)

    scope.report.add_line(element.line, str(element))
    text = scope.evaluate(element.text, record_call)
    if text in calls:
        return calls[text]
    if not text or "\x01" in text:
        raise UntranslatableError("an instance must be a time, or a single function call such as ${coord:current(0)}")
    return "coord:absolute", [quote_literal(text)]


def _build_time_expression(function: str, arguments: list[str], dataset: OozieDataset) -> str:
    zone = dataset.grid["zone"]
    match function, arguments:
        case "coord:current", [number]:
            return f"{NOMINAL_TIME} | step({build_int_expression(number)}, params.{dataset.param})"
        case "coord:offset", [number, unit]:
            return (
                f"{NOMINAL_TIME} | shift({build_int_expression(number)}, "
                f"'{parse_time_unit(evaluate_constant(unit))}', '{zone}')"
            )
        case "coord:absolute", [time]:
            return quote_literal(parse_oozie_time(evaluate_constant(time)))
        case _, [number] if function in END_OF_FUNCTIONS:
            return (
                f"{NOMINAL_TIME} | step({parse_int(evaluate_constant(number)) + 1}, "
                f"{build_unit_grid(END_OF_FUNCTIONS[function], zone)})"
            )
    raise UntranslatableError(f"wrong arguments for {function}()")


def _build_searched_range(function: str, first: int, end: list[int], dataset: OozieDataset) -> DatasetInstanceRange:
    grid = f"params.{dataset.param}"
    match function, end:
        case "coord:latest", [last] if -_MAX_SEARCHED_INSTANCES < first <= last <= 0:
            times = f"{NOMINAL_TIME} | back_to({NOMINAL_TIME} | step({1 - _MAX_SEARCHED_INSTANCES}, {grid}), {grid})"
            return DatasetInstanceRange(dataset, times, tuple(range(-last, 1 - first)))
        case "coord:future", [last, limit] if 0 <= first <= last <= limit <= _MAX_SEARCHED_INSTANCES:
            times = f"{NOMINAL_TIME} | step({limit}, {grid}) | back_to({NOMINAL_TIME} | step(0, {grid}), {grid})"
            return DatasetInstanceRange(dataset, times, tuple(range(-1 - first, -2 - last, -1)))
    raise UntranslatableError(
        f"latest(n) can search back, and future(n, limit) ahead, by at most {_MAX_SEARCHED_INSTANCES} instances"
    )


DataEvents = Mapping[str, tuple[XmlElement, Sequence[DatasetInstanceRange]]]
_MAX_WAIT_TASKS = 1_000


@dataclass
class InputWaitTaskBuilder:
    """Builds the tasks that wait for a coordinator's inputs. `condition_defaults` is added to every condition."""

    events: DataEvents
    scope: CoordinatorExpressionEvaluator
    condition_defaults: Mapping[str, Json]
    tasks: dict[str, Json] = field(default_factory=dict)
    searched_instances: list[DatasetInstanceRange] = field(default_factory=list)
    """The ranges that the action task awaits itself, because it needs to know which instances exist."""
    has_choice: bool = False

    def build_needs(self, logic: XmlElement | None) -> list[str]:
        """Build the waiting tasks, and return the names of those that the action depends on."""
        if logic is not None:
            return self._translate_logic(logic, None)
        needs = []
        for name, (element, _) in self.events.items():
            with self.scope.track_element(element):
                needs += self._translate_input(name, None)
        return needs

    def build_uri_expression(self, instances: DatasetInstanceRange) -> str:
        """Return an expression for the comma-separated URIs of the instances."""
        times = instances.times
        if instances.selected:
            if instances not in self.searched_instances:
                raise UntranslatableError("nothing waits for this input, so latest() and future() have no value")
            index = self.searched_instances.index(instances)
            times = f"[{', '.join(f'awaited[{index}][{n}].partition' for n in instances.selected)}]"
        return f"({instances.dataset.build_uri_expression(times)} | join(','))"

    def _translate_logic(self, parent: XmlElement, inherited: int | None) -> list[str]:
        """Build the waiting tasks for `<input-logic>`, `<and>` or `<or>`, and return one task name per child."""
        needs = []
        for child in self.scope.filter_children(parent, "and", "or", "data-in"):
            with self.scope.track_element(child):
                minimum = parse_int(self.scope.get_attribute(child, "min")) if "min" in child.attributes else inherited
                if "wait" in child.attributes:
                    self.scope.add_note(child, "`wait` is ignored; the action starts as soon as `min` is met")
                if child.name == "or" or minimum is not None:
                    self.scope.add_note(child, "dataIn() lists all instances of an input, including missing ones")
                self.has_choice |= child.name == "or"
                if child.name == "data-in":
                    found = self._translate_input(self.scope.get_attribute(child, "dataset"), minimum)
                else:
                    found = self._translate_logic(child, minimum)
                join_fields = {"needs": found, **({"join": "any"} if child.name == "or" and found else {})}
                needs.append(found[0] if len(found) == 1 else self._add_task(child.name, join_fields))
        return needs

    def _translate_input(self, name: str, minimum: int | None) -> list[str]:
        if name not in self.events:
            raise UntranslatableError(f"the input '{format_name(name)}' is missing or was not imported")
        (element, parts), needs = self.events[name], []
        if minimum is not None and len(parts) > 1:
            raise UntranslatableError(
                "`min` is supported only for a single range; use <start-instance> and <end-instance>"
            )
        for instances in parts if minimum != 0 else ():
            dataset = instances.dataset
            if dataset.is_local and minimum is None and not instances.selected:
                sensor = {
                    "file": "{{ item }}",
                    **({"done": dataset.done_flag} if dataset.done_flag else {}),
                    **self.condition_defaults,
                }
                needs.append(
                    self._add_task(
                        name, {"for_each": dataset.build_uri_expression(instances.times), "awaits": [sensor]}
                    )
                )
                continue
            message = (
                "produce it with an imported coordinator, "
                f"or run `warrener data announce {dataset.name}/2027-01-31T00:00Z`"
            )
            self.scope.add_note(
                element, f"an instance is ready when it is announced, and its done-flag is ignored; {message}"
            )
            if instances.selected and (self.has_choice or minimum):
                raise UntranslatableError("latest() and future() cannot be combined with <or> or `min`")
            if instances.selected:
                self.searched_instances.append(instances)
            else:
                condition = {
                    **instances.condition,
                    **self.condition_defaults,
                    **({"at_least": minimum} if minimum else {}),
                }
                needs.append(self._add_task(name, {"awaits": [condition]}))
        return needs

    def _add_task(self, preferred_name: str, fields: Mapping[str, Json]) -> str:
        if len(self.tasks) >= _MAX_WAIT_TASKS:
            raise UntranslatableError(
                f"a coordinator can have at most {_MAX_WAIT_TASKS:,} wait tasks; use instance ranges"
            )
        name = make_unique_name(f"await-{re.sub('[^A-Za-z0-9]', '-', preferred_name[:40])}".rstrip("-"), self.tasks)
        self.tasks[name] = {**fields, "job": dict(NOOP_JOB)}
        return name
