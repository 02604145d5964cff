"""The inputs of a coordinator become tasks that wait: for done-marks if a sensor sees them, else for announcements."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from warrener.values.json_text import Json
from warrener.values.problems import printable
from warrener.workflows.imports.names import free_name
from warrener.workflows.imports.oozie.coordinators.instances import Instances
from warrener.workflows.imports.oozie.coordinators.scope import PropertyScope, whole
from warrener.workflows.imports.oozie.document import Element
from warrener.workflows.imports.oozie.expressions import Untranslatable
from warrener.workflows.imports.stand_ins import NOTHING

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
