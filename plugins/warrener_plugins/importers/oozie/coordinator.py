"""Imports Oozie coordinators and bundles. `import_application` accepts any Oozie application file.

A coordinator becomes a scheduled workflow. If one of its lines is unsupported, the importer does not guess: the
`action` task fails with the reason. A bundle becomes one workflow per coordinator, and their schedules share a label.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import PurePosixPath

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.timezones import get_timezone
from warrener.core.validation_messages import format_name, format_path
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, UnreadableFileError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_plugins.importers.base import (
    ImportReport,
    ImportResult,
    LineImportStatus,
    build_failing_job,
    make_unique_name,
    sanitize_workflow_name,
)
from warrener_plugins.importers.oozie.actions import UnsupportedActionError
from warrener_plugins.importers.oozie.coordinator_datasets import (
    DataEvents,
    InputWaitTaskBuilder,
    OozieDataset,
    parse_dataset,
    parse_instances,
)
from warrener_plugins.importers.oozie.coordinator_expressions import CoordinatorExpressionEvaluator, evaluate_constant
from warrener_plugins.importers.oozie.coordinator_schedule import (
    CALENDAR_FUNCTIONS,
    translate_calendar_function,
    translate_controls,
    translate_times,
)
from warrener_plugins.importers.oozie.expressions import UntranslatableError
from warrener_plugins.importers.oozie.properties import (
    OozieParameterCollector,
    OozieProperty,
    OoziePropertyResolver,
    extract_properties,
    format_path_hint,
    load_config,
)
from warrener_plugins.importers.oozie.translator import END_TASK, translate_sla
from warrener_plugins.importers.oozie.workflow import (
    SUSPEND_PROPERTY,
    OozieWorkflowFileTranslator,
    import_oozie,
    iter_candidate_files,
)
from warrener_plugins.importers.oozie.xml_parser import XmlElement, check_namespace, parse_xml

_COORDINATOR_ELEMENTS = ("parameters", "controls", "datasets", "input-events", "input-logic", "output-events", "action")


class OozieCoordinatorTranslator:
    """Translates one `<coordinator-app>` element, which was read from `file`."""

    def __init__(
        self, root: XmlElement, file: str, directory: ConfinedFileReader, scope: CoordinatorExpressionEvaluator
    ) -> None:
        self._root, self._file, self._directory, self._scope = root, file, directory, scope
        self._importer = OozieWorkflowFileTranslator(directory, scope.report)
        scope.filter_children(root, *_COORDINATOR_ELEMENTS)
        times, (controls, condition_defaults) = translate_times(root, scope), translate_controls(root, scope)
        self._schedule = times | controls
        self._grids: dict[str, Json] = {}
        self._datasets = {
            dataset.name: dataset for parent in root.find_all("datasets") for dataset in self._parse_datasets(parent)
        }
        self._inputs = InputWaitTaskBuilder(self._parse_events("input-events", "data-in"), scope, condition_defaults)
        self._outputs = self._parse_events("output-events", "data-out")
        self.counts = {"coordinators": 1, "inputs": len(self._inputs.events), "outputs": len(self._outputs)}

    def translate(self, name: str) -> dict[str, Json]:
        root, scope, inputs = self._root, self._scope, self._inputs
        if (events := root.find("input-events")) and self._schedule["overlap"] != "allow":
            scope.add_note(
                events, "a run that is waiting for data counts towards <concurrency>, so it can delay later runs"
            )
        self._importer.workflows[name] = None  # Reserve the name, so that no sub-workflow takes it.
        action: dict[str, Json] = {
            "needs": inputs.build_needs(root.find("input-logic")),
            "awaits": [{**instances.condition, **inputs.condition_defaults} for instances in inputs.searched_instances],
            "produces": [*self._build_produces()],
        }
        with scope.track_element(root.find("action") or root):
            action |= self._translate_action(require_child(root, "action"))
        del self._importer.workflows[name]
        header = {"workflow": name, "schedule": self._schedule}
        if scope.first_error:
            return {**header, "tasks": {"action": {"job": build_failing_job(scope.first_error)}}}
        tasks = {**inputs.tasks, "action": {field: value for field, value in action.items() if value}}
        if inputs.has_choice:  # When the action finishes, end the waits for the alternatives that were not needed.
            tasks["end"] = {"needs": ["action"], **END_TASK}
            tasks["fail"] = {
                "needs": [{"task": "action", "on": "failed"}], "job": build_failing_job("the action has failed"),
                "abort_on": {"exit": 1, "as": "failed"},
            }  # fmt: skip
        return {**header, "params": self._grids, "tasks": tasks, "workflows": self._importer.workflows}

    def _parse_datasets(self, parent: XmlElement) -> Iterator[OozieDataset]:
        """Parse a coordinator's `<datasets>` element, and yield the data sets that its input and output events use.

        Data sets from included files come first, so that the coordinator's own can override them.
        """
        scope, included = self._scope, []
        scope.filter_children(parent, "include", "dataset")
        for child in parent.find_all("include"):
            with scope.track_element(child):
                _, root = load_document(scope.expand(child.text), self._file, self._directory, "datasets")
                included += scope.filter_children(root, "dataset")
        used = {entry.attributes.get("dataset", "") for events in self._root.children for entry in events.children}
        for child in (*included, *parent.find_all("dataset")):
            with scope.track_element(child):
                if scope.get_attribute(child, "name") in used or any("${" in entry for entry in used):
                    yield parse_dataset(child, scope)
                else:
                    scope.add_note(
                        child,
                        "a coordinator that reads this file has no event that uses this data set",
                        LineImportStatus.IGNORED,
                    )

    def _parse_events(self, group: str, tag: str) -> DataEvents:
        scope, found, names = self._scope, {}, set()
        for event in (
            element for parent in self._root.find_all(group) for element in scope.filter_children(parent, tag)
        ):
            with scope.track_element(event):
                name, dataset_name = scope.get_attribute(event, "name"), scope.get_attribute(event, "dataset")
                if name in names:
                    scope.report.add_problem(event.line, f"duplicate <{tag}> '{format_name(name)}'; rename one")
                names.add(name)
                inline = event.find("dataset")
                if (dataset := parse_dataset(inline, scope) if inline else self._datasets.get(dataset_name)) is None:
                    raise UntranslatableError(
                        f"the data set '{format_name(dataset_name)}' is missing or was not imported"
                    )
                param = make_unique_name(f"grid_{re.sub('[^A-Za-z0-9]', '_', name[:40])}", self._grids, "_")
                self._grids[param] = {"type": "object", "default": dict(dataset.grid)}
                found[name] = event, [*parse_instances(event, replace(dataset, param=param), scope)]
        return found

    def _build_produces(self) -> Iterator[Json]:
        for event, (instances, *more) in self._outputs.values():
            if more or instances.selected or event.find("start-instance"):
                self._scope.add_note(
                    event,
                    "an output must be a single <instance>, without latest() or future()",
                    LineImportStatus.UNSUPPORTED,
                )
            time = f"{instances.times} | first"
            yield {
                "dataset": instances.dataset.build_path_template(time),
                "uri": f"{{{{ {instances.dataset.build_uri_expression(time)} }}}}",
            }

    def _translate_action(self, action: XmlElement) -> dict[str, Json]:
        scope, workflow = self._scope, require_child(action, "workflow")
        scope.filter_children(action, "workflow", "info")
        scope.filter_children(workflow, "app-path", "configuration")
        path, settings = require_child(workflow, "app-path"), get_properties(workflow, "configuration")

        def inherited(name: str) -> str | None:
            prop = settings.get(name) or scope.properties.get(name)
            return None if prop is None else scope.expand(prop.value)

        try:
            name, app = self._importer.resolve_app(scope.expand(path.text), self._file, path.line, inherited)
        except UnsupportedActionError as error:
            raise UntranslatableError(str(error)) from error
        self.counts |= app.counts
        params = {}
        if SUSPEND_PROPERTY in {*settings, *scope.properties}:
            scope.add_note(
                workflow,
                f"{SUSPEND_PROPERTY} is not passed to the workflow; remove it and use `approve: true`",
                LineImportStatus.UNSUPPORTED,
            )
        known = {**app.parameters.properties, **scope.properties, **settings}
        resolver = OoziePropertyResolver(inherited, app.parameters)
        for oozie_name, param_name in app.parameters.names.items():
            prop = known.get(oozie_name, OozieProperty(path.line, f"${{{oozie_name}}}"))
            with scope.track_element(XmlElement(path.name, {}, prop.line, path.text)):
                # A property that the action does not set itself may refer to properties of the action or the workflow.
                text = prop.value if oozie_name in settings else resolver.expand(scope.expand(prop.value))
                params[param_name] = f"{{{{ ({scope.translate(text, self._translate_function)}) | string }}}}"
        for oozie_name, prop in settings.items():
            scope.report.add_line(prop.line, f"{oozie_name}={prop.value}")
            if not any(
                oozie_name in used for used in (app.parameters.names, app.inherited_values, resolver.inherited_values)
            ):
                scope.report.set_status(prop.line, LineImportStatus.IGNORED, "no task uses this property")
        deadline = translate_sla(action, OozieParameterCollector(scope.properties), scope.report, "the logical time")
        return {"workflow": name, "params": params, **deadline}

    def _translate_function(self, function: str, arguments: list[str]) -> str | None:
        events = {"coord:dataIn": self._inputs.events, "coord:dataOut": self._outputs}.get(function)
        if events is None or len(arguments) != 1:
            if function in CALENDAR_FUNCTIONS:
                return translate_calendar_function(
                    function, arguments, get_timezone(self._scope.get_attribute(self._root, "timezone")).key
                )
            return {"coord:actionId": "run.id", "coord:name": "run.workflow"}.get(function)
        if (name := evaluate_constant(arguments[0])) not in events:
            raise UntranslatableError(f"'{format_name(name)}' is not an imported <data-in> or <data-out>")
        return " ~ ',' ~ ".join(map(self._inputs.build_uri_expression, events[name][1]))


def require_child(parent: XmlElement, name: str) -> XmlElement:
    """Return a required child element. Raise `UntranslatableError` if it is missing."""
    if (child := parent.find(name)) is None:
        raise UntranslatableError(f"<{parent.name}> is missing <{name}>")
    return child


def get_properties(parent: XmlElement, part: str) -> Mapping[str, OozieProperty]:
    """Return the Oozie properties that are set in a child element. `part` is `configuration` or `parameters`."""
    return {name: prop for child in parent.find_all(part) for name, prop in extract_properties(child).items()}


def load_document(path: str, referrer: str, directory: ConfinedFileReader, root_tag: str) -> tuple[str, XmlElement]:
    """Find the local file for a Hadoop path, and return its path and root element.

    Raises:
        UntranslatableError: If a file is unreadable, or if no candidate file has the root element `root_tag`.
    """
    for file in iter_candidate_files(
        path, PurePosixPath(referrer).parent, directory.path.name, f"{root_tag.removesuffix('-app')}.xml"
    ):
        try:
            root = parse_xml(directory.read(file), directory.get_location(file).file)
        except MissingFileError:
            continue
        except UnreadableFileError as error:
            raise UntranslatableError(str(error)) from error
        if root.name == root_tag:
            return file, root
    raise UntranslatableError(
        f"there is no <{root_tag}> '{format_name(path)}' in the import directory; {format_path_hint(path)}"
    )


_MAX_COORDINATORS = 1_000


def import_application(
    file: str, directory: ConfinedFileReader, *, name: str | None = None, given: Mapping[str, str],
    config: Mapping[str, OozieProperty] | None = None,
) -> ImportResult:  # fmt: skip
    """Translate an Oozie workflow, coordinator or bundle file. See `import_oozie` for the arguments and errors."""
    try:
        root = parse_xml(directory.read(file), directory.get_location(file).file)
    except UnreadableFileError as error:
        raise InvalidWorkflowError([f"{error} in {directory.path}"]) from error
    if root.name not in ("coordinator-app", "bundle-app"):
        return import_oozie(file, directory, name=name, given=given, config=config)
    report = ImportReport()
    check_namespace(root, report)
    known = _load_default_properties(root, file, directory) | OozieWorkflowFileTranslator(
        directory, report
    ).load_job_properties(file, given, config)
    scope = CoordinatorExpressionEvaluator(known, report)
    with scope.track_element(root):
        name = name or sanitize_workflow_name(scope.get_attribute(root, "name"), "oozie")
    if root.name == "bundle-app":
        imported = _import_bundle(root, file, directory, scope, name or "oozie")
    else:
        coordinator = OozieCoordinatorTranslator(root, file, directory, scope)
        imported = ImportResult(coordinator.translate(name or "oozie"), report, coordinator.counts)
    report.raise_for_problems()
    for definition in imported.bundle or [imported.definition]:
        WorkflowDefinition.parse(definition, locate=lambda path: f"{root.line}: {format_path(path)}")
    return imported


def _load_default_properties(root: XmlElement, file: str, directory: ConfinedFileReader) -> dict[str, OozieProperty]:
    """Return the default property values. `<parameters>` overrides the defaults file next to `file`."""
    name = "coord-config-default.xml" if root.name == "coordinator-app" else "bundle-config-default.xml"
    return {**load_config(str(PurePosixPath(file).parent / name), directory), **get_properties(root, "parameters")}


def _import_bundle(
    root: XmlElement, file: str, directory: ConfinedFileReader, scope: CoordinatorExpressionEvaluator, label: str
) -> ImportResult:
    if len(scope.filter_children(root, "parameters", "controls", "coordinator")) > _MAX_COORDINATORS:
        raise InvalidWorkflowError([f"{root.line}: a bundle can have at most {_MAX_COORDINATORS:,} coordinators"])
    for child in (
        element
        for controls in root.find_all("controls")
        for element in scope.filter_children(controls, "kick-off-time")
    ):
        scope.add_note(
            child,
            "schedules start when they are deployed; "
            f"pause them with `warrener workflows schedules pause --label {label}`",
        )
    definitions: dict[str, dict[str, Json]] = {}
    counts = Counter[str]()
    for child in root.find_all("coordinator"):
        with scope.track_element(child):
            if scope.evaluate(child.attributes.get("enabled", "true")).lower() != "true":
                scope.add_note(child, "the coordinator is disabled", LineImportStatus.IGNORED)
                continue
            if scope.evaluate(child.attributes.get("critical", "false")).lower() == "true":
                scope.add_note(child, "the other schedules continue if this one fails")
            name = make_unique_name(
                sanitize_workflow_name(f"{label}-{scope.get_attribute(child, 'name')}", label), definitions
            )
            coordinator = _load_bundle_member(child, file, directory, scope)
            definitions[name] = coordinator.translate(name)
            definitions[name]["schedule"]["label"] = label
            counts.update(coordinator.counts)
    if not definitions:
        raise InvalidWorkflowError([scope.first_error or f"{root.line}: this bundle has no enabled <coordinator>"])
    bundle = tuple(definitions.values())
    return ImportResult(bundle[0], scope.report, dict(counts), bundle)


def _load_bundle_member(
    element: XmlElement, file: str, directory: ConfinedFileReader, scope: CoordinatorExpressionEvaluator
) -> OozieCoordinatorTranslator:
    scope.filter_children(element, "app-path", "configuration")
    member_file, root = load_document(
        scope.expand(require_child(element, "app-path").text), file, directory, "coordinator-app"
    )
    check_namespace(root, scope.report)
    known = {**_load_default_properties(root, member_file, directory), **scope.properties}
    for name, prop in get_properties(element, "configuration").items():
        scope.report.add_line(prop.line, f"{name}={prop.value}")
        if prop.value != f"${{{name}}}":
            known[name] = OozieProperty(prop.line, scope.expand(prop.value))
    return OozieCoordinatorTranslator(root, member_file, directory, CoordinatorExpressionEvaluator(known, scope.report))
