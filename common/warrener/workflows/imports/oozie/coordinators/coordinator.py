"""A coordinator becomes a definition. If one of its lines is lost, its action fails and says so: it never guesses."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import PurePosixPath

from warrener.files.folder import Folder, Missing, Unreadable
from warrener.values.json_text import Json
from warrener.values.problems import printable
from warrener.values.zones import zone_of
from warrener.workflows.imports.names import free_name
from warrener.workflows.imports.oozie.coordinators.inputs import DataEvents, InputWriter
from warrener.workflows.imports.oozie.coordinators.instances import OozieDataset, instances_of, read_dataset
from warrener.workflows.imports.oozie.coordinators.schedules import (
    CALENDAR_FUNCTIONS,
    calendar_length,
    controls_of,
    times_of,
)
from warrener.workflows.imports.oozie.coordinators.scope import PropertyScope, constant
from warrener.workflows.imports.oozie.deadlines import deadline_of
from warrener.workflows.imports.oozie.document import Element, read_document
from warrener.workflows.imports.oozie.expressions import Untranslatable
from warrener.workflows.imports.oozie.importing import SUSPENDED, WorkflowImporter, candidates
from warrener.workflows.imports.oozie.parameters import (
    Parameters,
    Property,
    PropertyResolver,
    advice_for_path,
    properties_in,
)
from warrener.workflows.imports.oozie.reading import NoProgram
from warrener.workflows.imports.oozie.translation import ENDS
from warrener.workflows.imports.stand_ins import stand_in
from warrener.workflows.imports.verdicts import Answer

_PARTS = ("parameters", "controls", "datasets", "input-events", "input-logic", "output-events", "action")


class Coordinator:
    """Translates one `<coordinator-app>`, which lies in `file`."""

    def __init__(self, root: Element, file: str, folder: Folder, scope: PropertyScope) -> None:
        self._root, self._file, self._folder, self._scope = root, file, folder, scope
        self._importer = WorkflowImporter(folder, scope.verdicts)
        scope.only(root, *_PARTS)
        times, (controls, terms) = times_of(root, scope), controls_of(root, scope)
        self._schedule = times | controls
        self._grids: dict[str, Json] = {}
        self._datasets = {one.name: one for parent in root.each("datasets") for one in self._declared(parent)}
        self._inputs = InputWriter(self._events("input-events", "data-in"), scope, terms)
        self._outputs = self._events("output-events", "data-out")
        self.counts = {"coordinators": 1, "inputs": len(self._inputs.events), "outputs": len(self._outputs)}

    def definition(self, name: str) -> dict[str, Json]:
        root, scope, inputs = self._root, self._scope, self._inputs
        if (events := root.first("input-events")) and self._schedule["overlap"] != "allow":
            scope.say(events, "a run that waits for its data counts for <concurrency>, so later ones wait behind it")
        self._importer.workflows[name] = None  # keeps the name from inner workflows
        action: dict[str, Json] = {
            "needs": inputs.needs(root.first("input-logic")),
            "awaits": [{**one.condition, **inputs.terms} for one in inputs.sought],
            "produces": [*self._products()],
        }
        with scope.at(root.first("action") or root):
            action |= self._action(child_of(root, "action"))
        del self._importer.workflows[name]
        top = {"workflow": name, "schedule": self._schedule}
        if scope.lost:
            return {**top, "tasks": {"action": {"job": stand_in(scope.lost)}}}
        tasks = {**inputs.tasks, "action": {field: value for field, value in action.items() if value}}
        if inputs.has_choice:  # the waits that were not needed end with the action
            tasks["end"] = {"needs": ["action"], **ENDS}
            tasks["fail"] = {
                "needs": [{"task": "action", "on": "failed"}], "job": stand_in("the action has failed"),
                "abort_on": {"exit": 1, "as": "failed"},
            }  # fmt: skip
        return {**top, "params": self._grids, "tasks": tasks, "workflows": self._importer.workflows}

    def _declared(self, parent: Element) -> Iterator[OozieDataset]:
        """Yield the included data sets, then the coordinator's own, which win."""
        scope, included = self._scope, []
        scope.only(parent, "include", "dataset")
        for child in parent.each("include"):
            with scope.at(child):
                _, root = document_at(scope.filled(child.text), self._file, self._folder, "datasets")
                included += scope.only(root, "dataset")
        used = {one.attributes.get("dataset", "") for events in self._root.children for one in events.children}
        for child in (*included, *parent.each("dataset")):
            with scope.at(child):
                if scope.attribute(child, "name") in used or any("${" in one for one in used):
                    yield read_dataset(child, scope)
                else:
                    scope.say(child, "a coordinator that reads this file has no event for it", Answer.LEFT_OUT)

    def _events(self, group: str, sort: str) -> DataEvents:
        scope, found, names = self._scope, {}, set()
        for event in (one for parent in self._root.each(group) for one in scope.only(parent, sort)):
            with scope.at(event):
                name, wanted = scope.attribute(event, "name"), scope.attribute(event, "dataset")
                if name in names:
                    scope.verdicts.wrong(event.line, f"there is a <{sort}> '{printable(name)}' already; rename one")
                names.add(name)
                own = event.first("dataset")
                if (dataset := read_dataset(own, scope) if own else self._datasets.get(wanted)) is None:
                    raise Untranslatable(f"the data set '{printable(wanted)}' is missing, or was not carried over")
                param = free_name(f"grid_{re.sub('[^A-Za-z0-9]', '_', name[:40])}", self._grids, "_")
                self._grids[param] = {"type": "object", "default": dict(dataset.grid)}
                found[name] = event, [*instances_of(event, replace(dataset, param=param), scope)]
        return found

    def _products(self) -> Iterator[Json]:
        for event, (one, *more) in self._outputs.values():
            if more or one.picks or event.first("start-instance"):
                self._scope.say(event, "an output is one <instance>, without latest() or future()", Answer.NO)
            time = f"{one.times} | first"
            yield {"dataset": one.dataset.path(time), "uri": f"{{{{ {one.dataset.place(time)} }}}}"}

    def _action(self, action: Element) -> dict[str, Json]:
        scope, workflow = self._scope, child_of(action, "workflow")
        scope.only(action, "workflow", "info")
        scope.only(workflow, "app-path", "configuration")
        path, settings = child_of(workflow, "app-path"), settings_of(workflow, "configuration")

        def inherited(name: str) -> str | None:
            one = settings.get(name) or scope.known.get(name)
            return None if one is None else scope.filled(one.value)

        try:
            name, app = self._importer.found(scope.filled(path.text), self._file, path.line, inherited)
        except NoProgram as fault:
            raise Untranslatable(str(fault)) from fault
        self.counts |= app.counts
        params = {}
        if SUSPENDED in {*settings, *scope.known}:
            scope.say(workflow, f"{SUSPENDED} is not passed on: leave it out, and write `approve: true`", Answer.NO)
        known = {**app.parameters.known, **scope.known, **settings}
        resolver = PropertyResolver(inherited, app.parameters)
        for theirs, ours in app.parameters.names.items():
            one = known.get(theirs, Property(path.line, f"${{{theirs}}}"))
            with scope.at(Element(path.name, {}, one.line, path.text)):
                # Any property but the action's own may refer to those that the action or the workflow defines.
                text = one.value if theirs in settings else resolver.fill(scope.filled(one.value))
                params[ours] = f"{{{{ ({scope.expression(text, self._call)}) | string }}}}"
        for theirs, one in settings.items():
            scope.verdicts.take(one.line, f"{theirs}={one.value}")
            if not any(theirs in used for used in (app.parameters.names, app.consulted, resolver.consulted)):
                scope.verdicts.judge(one.line, Answer.LEFT_OUT, "no task asks for it")
        deadline = deadline_of(action, Parameters(scope.known), scope.verdicts, "the logical time")
        return {"workflow": name, "params": params, **deadline}

    def _call(self, function: str, arguments: list[str]) -> str | None:
        events = {"coord:dataIn": self._inputs.events, "coord:dataOut": self._outputs}.get(function)
        if events is None or len(arguments) != 1:
            if function in CALENDAR_FUNCTIONS:
                return calendar_length(function, arguments, zone_of(self._scope.attribute(self._root, "timezone")).key)
            return {"coord:actionId": "run.id", "coord:name": "run.workflow"}.get(function)
        if (name := constant(arguments[0])) not in events:
            raise Untranslatable(f"'{printable(name)}' is no <data-in> or <data-out> that was carried over")
        return " ~ ',' ~ ".join(map(self._inputs.places, events[name][1]))


def child_of(parent: Element, name: str) -> Element:
    """Return a child that has to be there; raises Untranslatable."""
    if (child := parent.first(name)) is None:
        raise Untranslatable(f"<{parent.name}> lacks its <{name}>")
    return child


def settings_of(parent: Element, part: str) -> Mapping[str, Property]:
    """Return the properties with values in `<configuration>` or `<parameters>`."""
    return {name: one for child in parent.each(part) for name, one in properties_in(child).items()}


def document_at(path: str, asking: str, folder: Folder, sort: str) -> tuple[str, Element]:
    """Return the file at a path of Hadoop with its root, which is of this sort; raises Untranslatable."""
    for file in candidates(path, PurePosixPath(asking).parent, folder.path.name, f"{sort.removesuffix('-app')}.xml"):
        try:
            root = read_document(folder.read(file), folder.place(file).file)
        except Missing:
            continue
        except Unreadable as fault:
            raise Untranslatable(str(fault)) from fault
        if root.name == sort:
            return file, root
    raise Untranslatable(f"there is no <{sort}> '{printable(path)}' below the folder; {advice_for_path(path)}")
