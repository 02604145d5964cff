"""The expressions of a coordinator. Properties get their values at the import, as they do at a submission to Oozie."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from warrener.core.timezones import DAY, moment_in, stamp, zone_of
from warrener.core.validation import printable
from warrener.workflow.importers.base import Answer, Verdicts
from warrener.workflow.importers.oozie.document import Element
from warrener.workflow.importers.oozie.expressions import Names, Untranslatable, Value, as_expression, quoted
from warrener.workflow.importers.oozie.importer import no_output
from warrener.workflow.importers.oozie.properties import MAX_VALUE, Property
from warrener.workflow.templates.compiler import compile_expression
from warrener.workflow.templates.filters import Budget, Effort, as_text

NOMINAL = "run.logical_time"
AS_OOZIE = "date('%Y-%m-%dT%H:%MZ', 'UTC')"
UNITS = {"MINUTE": "minutes", "HOUR": "hours", "DAY": "days", "WEEK": "weeks", "MONTH": "months", "YEAR": "years"}
Functions = Callable[[str, list[str]], str | None]
"""Turns the name of a function and the expressions of its arguments into an expression; None if it is unknown."""

_NAMED = re.compile(r"\$\{([\w.-]{1,200})\}")
_ROUNDS = 20
_JAVA = {
    "yyyy": "%Y", "yy": "%y", "MM": "%m", "MMM": "%b", "MMMM": "%B", "dd": "%d", "DDD": "%j", "HH": "%H", "hh": "%I",
    "mm": "%M", "ss": "%S", "EEE": "%a", "EEEE": "%A", "Z": "%z", "a": "%p",
}  # fmt: skip
_UNPADDED = {"y": "%Y", "M": "%m", "d": "%d", "H": "%H", "m": "%M"}


@dataclass
class PropertyScope:
    """The properties of one file. `lost`: the first of its lines that could not be carried over, and why."""

    known: Mapping[str, Property]
    verdicts: Verdicts
    lost: str = ""

    @contextmanager
    def at(self, element: Element) -> Iterator[None]:
        """Give an element its verdict: `no` if the block raises Untranslatable or ValueError, which end here."""
        self.verdicts.take(element.line, str(element))
        try:
            yield
        except (Untranslatable, ValueError) as fault:
            self.say(element, str(fault), Answer.NO)

    def say(self, element: Element, says: str, answer: Answer = Answer.PARTLY) -> None:
        self.verdicts.take(element.line, str(element))
        self.verdicts.judge(element.line, answer, says)
        if answer is Answer.NO:
            self.lost = self.lost or f"{element.line}: {says}"

    def only(self, parent: Element, *names: str) -> list[Element]:
        """Return the children with some names; all others get the verdict `no`."""
        for child in parent.children:
            if child.name not in names:
                self.say(child, f"nothing here reads <{printable(child.name)}>", Answer.NO)
        return [child for child in parent.children if child.name in names]

    def filled(self, text: str) -> str:
        """Put in the known properties, whose values may be expressions."""
        for _ in range(_ROUNDS):
            sizes = [len(self.known[name].value) for name in _NAMED.findall(text) if name in self.known]
            if not sizes:
                return text
            if len(text) + sum(sizes) > MAX_VALUE:
                break
            text = _NAMED.sub(lambda one: self.known[one[1]].value if one[1] in self.known else one[0], text)
        raise Untranslatable("its properties name one another in a circle, or are too long")

    def expression(self, text: str, more: Functions = lambda *_: None) -> str:
        def call(name: str, values: list[Value]) -> Value | None:
            arguments = [one.text for one in values]
            found = more(name, arguments) or self._call(name, arguments)
            return Value(f"({found})") if found else None

        return as_expression(self.filled(text), Names(self._property, no_output, call))

    def text(self, text: str, more: Functions = lambda *_: None) -> str:
        """Compute a text that is the same for all runs."""
        return constant(self.expression(text, more))

    def attribute(self, element: Element, name: str, more: Functions = lambda *_: None) -> str:
        if name not in element.attributes:
            raise Untranslatable(f'it lacks {name}="…"')
        return self.text(element.attributes[name], more)

    def moment(self, element: Element, name: str) -> str:
        return read_time(self.attribute(element, name))

    def _property(self, name: str) -> str:
        if name not in self.known:
            raise Untranslatable(f"a property has no value: give it with -D {printable(name)}=VALUE")
        if "${" in (value := self.filled(self.known[name].value)):
            raise Untranslatable(f"the property {printable(name)} is an expression within an expression")
        return quoted(value)

    def _call(self, name: str, arguments: list[str]) -> str | None:
        match name, arguments:
            case "coord:user", []:
                return self._property("user.name")
            case "coord:conf" | "bundle:conf", [key]:
                return self._property(constant(key))
            case "coord:nominalTime", []:
                return f"{NOMINAL} | {AS_OOZIE}"
            case "coord:dateOffset", [time, number, unit]:
                return f"{time} | shift({integer(number)}, '{unit_of(constant(unit))}') | {AS_OOZIE}"
            case "coord:formatTime", [time, form]:
                return f"{time} | {_date_filter(constant(form))}"
        return None


def constant(expression: str) -> str:
    """Compute an expression that names nothing of a run."""
    compiled = compile_expression(expression)
    if compiled.asks.run:
        raise Untranslatable("this value has to be the same for all runs")
    budget = Budget(Effort())
    return as_text(compiled.render({}, budget), budget)


def whole(text: str) -> int:
    """Read a whole number; a division leaves `.0` behind one."""
    if not re.fullmatch(r"-?[0-9]{1,10}(\.0)?", text):
        raise Untranslatable(f"expected a whole number, got '{printable(text)}'")
    return int(text.removesuffix(".0"))


def integer(expression: str) -> str:
    """Return the expression of a whole number, computed now unless it depends on the run."""
    return f"({expression}) | int" if compile_expression(expression).asks.run else str(whole(constant(expression)))


def read_time(text: str) -> str:
    """Read a time of Oozie, where 24:00 is the end of a day, and write it in UTC; raises ValueError."""
    midnight = text.replace("T24:00", "T00:00")
    return stamp(moment_in(midnight, zone_of("UTC")) + (midnight != text) * DAY)


def unit_of(text: str) -> str:
    """Return our name of a unit of time."""
    if text not in UNITS:
        raise Untranslatable(f"there is no unit '{printable(text)}'; there are {', '.join(UNITS)}")
    return UNITS[text]


def _date_filter(form: str) -> str:
    """Translate a pattern of Java's SimpleDateFormat."""

    def ours(found: re.Match[str]) -> str:
        if found[0].startswith("'"):
            return found[0][1:-1] or "'"
        if found[0] not in _JAVA:
            raise Untranslatable(f"the filter `date` cannot write '{printable(found[0])}'")
        return _JAVA[found[0]]

    if form in _UNPADDED:
        return f"date('{_UNPADDED[form]}') | int"
    pattern = re.sub(r"'[^']{0,200}'|([A-Za-z])\1{0,9}", ours, form.replace("%", "%%"))
    return date_with(pattern)


def date_with(form: str) -> str:
    """Return the filter `date`. Oozie allows a format without any part of a time, which has to be computed here."""
    return f"date({quoted(form)}, 'UTC')" if "%" in form else f"date({quoted(form)} | string, 'UTC')"
