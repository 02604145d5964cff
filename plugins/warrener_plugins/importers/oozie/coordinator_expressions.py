"""Translates and evaluates the expressions of an Oozie coordinator.

Properties are resolved at import time, just as Oozie resolves them at submission time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from warrener.core.timezones import DAY, format_timestamp, get_timezone, parse_datetime
from warrener.core.validation_messages import format_name
from warrener.workflows.templates.compiler import compile_expression
from warrener.workflows.templates.filters import TemplateCostBudget, TemplateOutputBudget, to_text
from warrener_plugins.importers.base import ImportReport, LineImportStatus
from warrener_plugins.importers.oozie.expressions import (
    OozieExpressionNameResolver,
    TranslatedExpression,
    UntranslatableError,
    quote_literal,
    translate_expression,
)
from warrener_plugins.importers.oozie.properties import MAX_VALUE_LENGTH, OozieProperty
from warrener_plugins.importers.oozie.workflow import reject_action_output
from warrener_plugins.importers.oozie.xml_parser import XmlElement

NOMINAL_TIME = "run.logical_time"
OOZIE_TIME_FILTER = "date('%Y-%m-%dT%H:%MZ', 'UTC')"
TIME_UNITS = {"MINUTE": "minutes", "HOUR": "hours", "DAY": "days", "WEEK": "weeks", "MONTH": "months", "YEAR": "years"}
FunctionTranslator = Callable[[str, list[str]], str | None]
"""Takes a function name and its argument expressions, and returns an expression, or None for an unknown function."""

_PROPERTY_PATTERN = re.compile(r"\$\{([\w.-]{1,200})\}")
_MAX_EXPANSION_ROUNDS = 20
_JAVA_DATE_FORMATS = {
    "yyyy": "%Y", "yy": "%y", "MM": "%m", "MMM": "%b", "MMMM": "%B", "dd": "%d", "DDD": "%j", "HH": "%H", "hh": "%I",
    "mm": "%M", "ss": "%S", "EEE": "%a", "EEEE": "%A", "Z": "%z", "a": "%p",
}  # fmt: skip
_UNPADDED_DATE_FORMATS = {"y": "%Y", "M": "%m", "d": "%d", "H": "%H", "m": "%M"}


@dataclass
class CoordinatorExpressionEvaluator:
    """Evaluates `${…}` expressions with the properties of one Oozie coordinator or bundle, and reports failures.

    `first_error` holds the location and reason of the file's first unsupported line.
    """

    properties: Mapping[str, OozieProperty]
    report: ImportReport
    first_error: str = ""

    @contextmanager
    def track_element(self, element: XmlElement) -> Iterator[None]:
        """Add an XML element to the import report, as unsupported if the `with` block fails to translate it.

        `UntranslatableError` and `ValueError` are recorded and suppressed.
        """
        self.report.add_line(element.line, str(element))
        try:
            yield
        except (UntranslatableError, ValueError) as error:
            self.add_note(element, str(error), LineImportStatus.UNSUPPORTED)

    def add_note(self, element: XmlElement, reason: str, status: LineImportStatus = LineImportStatus.PARTIAL) -> None:
        self.report.add_line(element.line, str(element))
        self.report.set_status(element.line, status, reason)
        if status is LineImportStatus.UNSUPPORTED:
            self.first_error = self.first_error or f"{element.line}: {reason}"

    def filter_children(self, parent: XmlElement, *names: str) -> list[XmlElement]:
        """Return the children that have one of the given names, and mark all other children as unsupported."""
        for child in parent.children:
            if child.name not in names:
                self.add_note(child, f"<{format_name(child.name)}> is not supported", LineImportStatus.UNSUPPORTED)
        return [child for child in parent.children if child.name in names]

    def expand(self, text: str) -> str:
        """Substitute the known properties in `text`. Their values may contain expressions."""
        for _ in range(_MAX_EXPANSION_ROUNDS):
            sizes = [
                len(self.properties[name].value) for name in _PROPERTY_PATTERN.findall(text) if name in self.properties
            ]
            if not sizes:
                return text
            if len(text) + sum(sizes) > MAX_VALUE_LENGTH:
                break
            text = _PROPERTY_PATTERN.sub(
                lambda match: self.properties[match[1]].value if match[1] in self.properties else match[0], text
            )
        raise UntranslatableError("the properties reference each other in a cycle, or their values are too long")

    def translate(self, text: str, extra_functions: FunctionTranslator = lambda *_: None) -> str:
        def call(name: str, values: list[TranslatedExpression]) -> TranslatedExpression | None:
            arguments = [argument.text for argument in values]
            found = extra_functions(name, arguments) or self._translate_function(name, arguments)
            return TranslatedExpression(f"({found})") if found else None

        return translate_expression(
            self.expand(text), OozieExpressionNameResolver(self._translate_property, reject_action_output, call)
        )

    def evaluate(self, text: str, extra_functions: FunctionTranslator = lambda *_: None) -> str:
        """Return the value of a text with Oozie `${…}` expressions. They must not depend on the run."""
        return evaluate_constant(self.translate(text, extra_functions))

    def get_attribute(
        self, element: XmlElement, name: str, extra_functions: FunctionTranslator = lambda *_: None
    ) -> str:
        if name not in element.attributes:
            raise UntranslatableError(f'the attribute {name}="…" is missing')
        return self.evaluate(element.attributes[name], extra_functions)

    def get_time(self, element: XmlElement, name: str) -> str:
        return parse_oozie_time(self.get_attribute(element, name))

    def _translate_property(self, name: str) -> str:
        if name not in self.properties:
            raise UntranslatableError(f"a property has no value; set it with -D {format_name(name)}=VALUE")
        if "${" in (value := self.expand(self.properties[name].value)):
            raise UntranslatableError(
                f"the property {format_name(name)} contains an expression, "
                "so it cannot be used inside another expression"
            )
        return quote_literal(value)

    def _translate_function(self, name: str, arguments: list[str]) -> str | None:
        match name, arguments:
            case "coord:user", []:
                return self._translate_property("user.name")
            case "coord:conf" | "bundle:conf", [key]:
                return self._translate_property(evaluate_constant(key))
            case "coord:nominalTime", []:
                return f"{NOMINAL_TIME} | {OOZIE_TIME_FILTER}"
            case "coord:dateOffset", [time, number, unit]:
                return (
                    f"{time} | shift({build_int_expression(number)}, "
                    f"'{parse_time_unit(evaluate_constant(unit))}') | {OOZIE_TIME_FILTER}"
                )
            case "coord:formatTime", [time, date_format]:
                return f"{time} | {_translate_date_format(evaluate_constant(date_format))}"
        return None


def evaluate_constant(expression: str) -> str:
    """Evaluate an expression that does not depend on the run."""
    compiled = compile_expression(expression)
    if compiled.references.run:
        raise UntranslatableError("this value has to be the same for all runs")
    budget = TemplateOutputBudget(TemplateCostBudget())
    return to_text(compiled.render({}, budget), budget)


def parse_int(text: str) -> int:
    """Parse an integer. A trailing `.0`, which a division produces, is accepted."""
    if not re.fullmatch(r"-?[0-9]{1,10}(\.0)?", text):
        raise UntranslatableError(f"expected a whole number, got '{format_name(text)}'")
    return int(text.removesuffix(".0"))


def build_int_expression(expression: str) -> str:
    """Return an integer expression. It is evaluated immediately unless it depends on the run."""
    return (
        f"({expression}) | int"
        if compile_expression(expression).references.run
        else str(parse_int(evaluate_constant(expression)))
    )


def parse_oozie_time(text: str) -> str:
    """Convert an Oozie time, in which 24:00 is the end of a day, to UTC. Raise `ValueError` if it is invalid."""
    midnight = text.replace("T24:00", "T00:00")
    return format_timestamp(parse_datetime(midnight, get_timezone("UTC")) + (midnight != text) * DAY)


def parse_time_unit(text: str) -> str:
    """Return the Warrener name of an Oozie time unit."""
    if text not in TIME_UNITS:
        raise UntranslatableError(f"unknown time unit '{format_name(text)}'; expected one of {', '.join(TIME_UNITS)}")
    return TIME_UNITS[text]


def _translate_date_format(date_format: str) -> str:
    """Translate a Java SimpleDateFormat pattern to a filter expression."""

    def translate_token(found: re.Match[str]) -> str:
        if found[0].startswith("'"):
            return found[0][1:-1] or "'"
        if found[0] not in _JAVA_DATE_FORMATS:
            raise UntranslatableError(f"the `date` filter does not support the pattern '{format_name(found[0])}'")
        return _JAVA_DATE_FORMATS[found[0]]

    if date_format in _UNPADDED_DATE_FORMATS:
        return f"date('{_UNPADDED_DATE_FORMATS[date_format]}') | int"
    pattern = re.sub(r"'[^']{0,200}'|([A-Za-z])\1{0,9}", translate_token, date_format.replace("%", "%%"))
    return build_date_filter(pattern)


def build_date_filter(date_format: str) -> str:
    """Return a call of the `date` filter.

    Oozie allows a format without any time field. The `date` filter accepts such a format only if it is computed, so it
    is passed through `string`.
    """
    return (
        f"date({quote_literal(date_format)}, 'UTC')"
        if "%" in date_format
        else f"date({quote_literal(date_format)} | string, 'UTC')"
    )
