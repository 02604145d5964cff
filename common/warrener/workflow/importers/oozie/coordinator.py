"""A coordinator becomes a definition. If one of its lines is lost, its action fails and says so: it never guesses.

Any file of Oozie, by its root. A bundle becomes a workflow for each coordinator, with one label.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import PurePosixPath

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.timezones import zone_of
from warrener.core.validation import join, printable
from warrener.fs.confined import Folder, Missing, Unreadable
from warrener.workflow.importers.base import Answer, Imported, Verdicts, free_name, stand_in, workflow_name
from warrener.workflow.importers.oozie.actions import NoProgram
from warrener.workflow.importers.oozie.coordinator_datasets import (
    DataEvents,
    InputWriter,
    OozieDataset,
    instances_of,
    read_dataset,
)
from warrener.workflow.importers.oozie.coordinator_schedule import (
    CALENDAR_FUNCTIONS,
    calendar_length,
    controls_of,
    times_of,
)
from warrener.workflow.importers.oozie.coordinator_scope import PropertyScope, constant
from warrener.workflow.importers.oozie.document import Element, check_namespace, read_document
from warrener.workflow.importers.oozie.expressions import Untranslatable
from warrener.workflow.importers.oozie.importer import SUSPENDED, WorkflowImporter, candidates, import_oozie
from warrener.workflow.importers.oozie.properties import (
    Parameters,
    Property,
    PropertyResolver,
    advice_for_path,
    properties_in,
    read_config,
)
from warrener.workflow.importers.oozie.translator import ENDS, deadline_of
from warrener.workflow.planning.definition import Definition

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


_MOST_COORDINATORS = 1_000


def import_application(
    file: str, folder: Folder, *, name: str | None = None, given: Mapping[str, str],
    config: Mapping[str, Property] | None = None,
) -> Imported:  # fmt: skip
    """Translate a workflow, a coordinator or a bundle. The arguments and errors are those of `import_oozie`."""
    try:
        root = read_document(folder.read(file), folder.place(file).file)
    except Unreadable as fault:
        raise InvalidWorkflow([f"{fault} in {folder.path}"]) from fault
    if root.name not in ("coordinator-app", "bundle-app"):
        return import_oozie(file, folder, name=name, given=given, config=config)
    verdicts = Verdicts()
    check_namespace(root, verdicts)
    known = _defaults(root, file, folder) | WorkflowImporter(folder, verdicts).job_properties(file, given, config)
    scope = PropertyScope(known, verdicts)
    with scope.at(root):
        name = name or workflow_name(scope.attribute(root, "name"), "oozie")
    if root.name == "bundle-app":
        imported = _bundle(root, file, folder, scope, name or "oozie")
    else:
        coordinator = Coordinator(root, file, folder, scope)
        imported = Imported(coordinator.definition(name or "oozie"), verdicts, coordinator.counts)
    verdicts.check()
    for definition in imported.bundle or [imported.definition]:
        Definition.parse(definition, place=lambda path: f"{root.line}: {join(path)}")
    return imported


def _defaults(root: Element, file: str, folder: Folder) -> dict[str, Property]:
    """Return the default values of properties: from `<parameters>`, then from the default file beside `file`."""
    name = "coord-config-default.xml" if root.name == "coordinator-app" else "bundle-config-default.xml"
    return {**read_config(str(PurePosixPath(file).parent / name), folder), **settings_of(root, "parameters")}


def _bundle(root: Element, file: str, folder: Folder, scope: PropertyScope, label: str) -> Imported:
    if len(scope.only(root, "parameters", "controls", "coordinator")) > _MOST_COORDINATORS:
        raise InvalidWorkflow([f"{root.line}: a bundle has at most {_MOST_COORDINATORS:,} coordinators here"])
    for child in (one for controls in root.each("controls") for one in scope.only(controls, "kick-off-time")):
        scope.say(child, f"schedules begin with their deploy; `warrener schedules pause --label {label}` holds them")
    definitions: dict[str, dict[str, Json]] = {}
    counts = Counter[str]()
    for child in root.each("coordinator"):
        with scope.at(child):
            if scope.text(child.attributes.get("enabled", "true")).lower() != "true":
                scope.say(child, "it is not enabled", Answer.LEFT_OUT)
                continue
            if scope.text(child.attributes.get("critical", "false")).lower() == "true":
                scope.say(child, "the other schedules go on if this one fails")
            name = free_name(workflow_name(f"{label}-{scope.attribute(child, 'name')}", label), definitions)
            coordinator = _member(child, file, folder, scope)
            definitions[name] = coordinator.definition(name)
            definitions[name]["schedule"]["label"] = label
            counts.update(coordinator.counts)
    if not definitions:
        raise InvalidWorkflow([scope.lost or f"{root.line}: this bundle has no enabled <coordinator>"])
    bundle = tuple(definitions.values())
    return Imported(bundle[0], scope.verdicts, dict(counts), bundle)


def _member(element: Element, file: str, folder: Folder, scope: PropertyScope) -> Coordinator:
    scope.only(element, "app-path", "configuration")
    its_file, root = document_at(scope.filled(child_of(element, "app-path").text), file, folder, "coordinator-app")
    check_namespace(root, scope.verdicts)
    known = {**_defaults(root, its_file, folder), **scope.known}
    for name, one in settings_of(element, "configuration").items():
        scope.verdicts.take(one.line, f"{name}={one.value}")
        if one.value != f"${{{name}}}":
            known[name] = Property(one.line, scope.filled(one.value))
    return Coordinator(root, its_file, folder, PropertyScope(known, scope.verdicts))
