"""Translates a `workflow.xml` and its sub-workflows to a definition, with an import status for each line."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, SourceLocation, UnreadableFileError
from warrener.workflows.planning.sub_workflow_validation import MAX_NESTING_DEPTH
from warrener.workflows.spec.workflow import MAX_SUB_WORKFLOWS
from warrener_plugins.importers.base import (
    ImportReport,
    ImportResult,
    LineImportStatus,
    make_unique_name,
    sanitize_workflow_name,
)
from warrener_plugins.importers.oozie.actions import UnsupportedActionError, iter_properties
from warrener_plugins.importers.oozie.control_flow import MAX_NODES, OozieFlowGraph, OozieNodeParser, OozieNodeType
from warrener_plugins.importers.oozie.expressions import (
    OozieExpressionNameResolver,
    UntranslatableError,
    translate_template,
)
from warrener_plugins.importers.oozie.properties import (
    DIRECTORY_PARAM,
    OozieParameterCollector,
    OozieProperty,
    OoziePropertyResolver,
    PropertyLookup,
    extract_properties,
    format_path_hint,
    load_config,
)
from warrener_plugins.importers.oozie.translator import (
    OozieFlowTranslator,
    OozieSubWorkflowAction,
    OozieTranslationContext,
    translate_sla,
)
from warrener_plugins.importers.oozie.xml_parser import XmlElement, check_namespace, parse_xml

WORKFLOW_FILE = "workflow.xml"
PROPERTIES_FILE = "job.properties"
DEFAULTS_FILE = "config-default.xml"
SUSPEND_PROPERTY = "oozie.suspend.on.nodes"

_ACTION_DATA_PATTERN = re.compile(r"wf:actionData\(\s*(?:['\"]|&apos;|&quot;)([\w.-]+)")
_MAX_PATH_PARTS = 8
"""The maximum number of trailing path components that are tried when searching for a sub-workflow's file."""


def import_oozie(
    file: str, directory: ConfinedFileReader, *, name: str | None = None, given: Mapping[str, str] | None = None,
    config: Mapping[str, OozieProperty] | None = None,
) -> ImportResult:  # fmt: skip
    """Translate a `workflow.xml` and its sub-workflows.

    Args:
        file: The path of the file, relative to `directory`.
        directory: The directory that contains all files of the application.
        name: The name of the resulting workflow. Defaults to the name of the Oozie workflow.
        given: Properties from the command line. They override all other properties.
        config: Properties to use instead of the `job.properties` next to `file`.

    Raises:
        InvalidWorkflowError: If any file is invalid. The error lists all problems.
    """
    importer = OozieWorkflowFileTranslator(directory, ImportReport())
    try:
        app = importer.import_app(file, importer.load_job_properties(file, given or {}, config))
    except MissingFileError:
        raise InvalidWorkflowError([f"there is no file '{format_name(file)}' in {directory.path}"]) from None
    importer.report.raise_for_problems()
    definition: dict[str, Json] = {"workflow": name or sanitize_workflow_name(app.name, "oozie")}
    if importer.workflows:
        definition["workflows"] = importer.workflows
    return ImportResult(definition | app.definition, importer.report, app.counts)


@dataclass(frozen=True, slots=True)
class TranslatedOozieWorkflow:
    """The translation of one Oozie `workflow.xml`. `definition` does not include the workflow name."""

    name: str
    definition: dict[str, Json]
    parameters: OozieParameterCollector
    counts: dict[str, int]
    inherited_values: Mapping[str, str | None]
    """The caller's properties that the translation depends on, with their values."""


@dataclass
class OozieWorkflowFileTranslator:
    """Translates the workflow files of one import, and caches the results."""

    directory: ConfinedFileReader
    report: ImportReport
    workflows: dict[str, Json] = field(default_factory=dict)
    """The definitions of the sub-workflows, by name."""
    _apps: dict[str, list[tuple[str, TranslatedOozieWorkflow]]] = field(default_factory=dict)
    """The names and translations of the sub-workflows, by file.

    A file has several translations if its callers pass different paths to it.
    """
    _import_stack: list[str] = field(default_factory=list)
    """The files that are currently being translated. Each file is a sub-workflow of the previous one."""

    def import_app(
        self, file: str, given: Mapping[str, OozieProperty], inherited: PropertyLookup = lambda _: None
    ) -> TranslatedOozieWorkflow:
        """Translate one workflow file.

        Args:
            file: The path of the file, relative to the import directory.
            given: The default values for the workflow's parameters.
            inherited: Looks up the properties that the caller sets.

        Raises:
            UnreadableFileError: If the file cannot be read.
            InvalidWorkflowError: If the file is not a valid Oozie workflow.
        """
        text = self.directory.read(file)
        root = parse_xml(text, self.directory.get_location(file).file)
        if root.name != "workflow-app":
            message = f"<{format_name(root.name)}> is not an Oozie workflow: the root element must be <workflow-app>"
            raise InvalidWorkflowError([f"{root.line}: {message}"])
        self._import_stack.append(file)
        check_namespace(root, self.report)
        parameters = OozieParameterCollector({**self._load_defaults(root, file), **given})
        resolver = OoziePropertyResolver(inherited, parameters)
        flow = self._parse_flow(root)
        tasks: dict[str, Json] = {}
        if not self.report.has_problems:
            suspended = parameters.get_value(SUSPEND_PROPERTY) or ""
            directory = str(PurePosixPath(file).parent)
            context = OozieTranslationContext(
                parameters, "" if directory == "." else directory, self._parse_global_properties(root, parameters),
                frozenset(_ACTION_DATA_PATTERN.findall(text)),
                frozenset(name.strip() for name in suspended.split(",")),
            )  # fmt: skip
            tasks = OozieFlowTranslator(
                flow, context, self.report, lambda action: self._translate_sub_workflow(action, file, resolver)
            ).build_tasks()
        self._import_stack.pop()
        directory_param = {
            "type": "string",
            "default": str(self.directory.path),
            "description": "The directory of the workflow",
        }
        definition: dict[str, Json] = {"params": {DIRECTORY_PARAM: directory_param, **parameters.build_params()}}
        if deadline := translate_sla(root, parameters, self.report):
            definition["defaults"] = deadline
        definition["tasks"] = tasks
        self._report_unused_properties(parameters)
        return TranslatedOozieWorkflow(
            root.attributes.get("name", ""), definition, parameters, flow.counts, resolver.inherited_values
        )

    def load_job_properties(
        self, file: str, given: Mapping[str, str], config: Mapping[str, OozieProperty] | None
    ) -> dict[str, OozieProperty]:
        """Return the Oozie properties from `config`, or else from `job.properties`, overridden by those in `given`."""
        found = dict(
            load_config(str(PurePosixPath(file).parent / PROPERTIES_FILE), self.directory) if config is None else config
        )
        for name, prop in found.items():
            self.report.add_line(prop.line, f"{name}={prop.value}")
        for n, (name, value) in enumerate(given.items(), 1):
            found[name] = OozieProperty(SourceLocation("-D", n), value)
            self.report.add_line(found[name].line, name)
        return found

    # ── Top-level elements ──────────────────────────────────────────────────────────────────────────────────────

    def _parse_flow(self, root: XmlElement) -> OozieFlowGraph:
        parser = OozieNodeParser(self.report)
        node_tags = {node_type.value for node_type in OozieNodeType}
        elements = [child for child in root.children if child.name in node_tags]
        if len(elements) > MAX_NODES:
            raise InvalidWorkflowError([f"{root.line}: a workflow can have at most {MAX_NODES:,} nodes"])
        for child in root.children:
            if child.name not in node_tags and child.name not in _NON_NODE_ELEMENTS:
                self.report.add_problem(
                    child.line, f"unknown node type <{format_name(child.name)}>", child.name, node_tags
                )
            for status, message in _NON_NODE_ELEMENTS.get(child.name, ()):
                self.report.add_line(child.line, str(child))
                self.report.set_status(child.line, status, message)
        starts = sum(child.name == OozieNodeType.START for child in elements)
        if starts != 1:
            self.report.add_problem(
                root.line, f'a workflow must have exactly one <start to="…"/>, and this one has {starts or "none"}'
            )
        return OozieFlowGraph([parser.parse(element) for element in elements], self.report)

    def _load_defaults(self, root: XmlElement, file: str) -> dict[str, OozieProperty]:
        """Return the default property values. `<parameters>` overrides `config-default.xml`."""
        found = load_config(str(PurePosixPath(file).parent / DEFAULTS_FILE), self.directory)
        for child in root.find_all("parameters"):
            found |= extract_properties(child)
        return found

    def _parse_global_properties(self, root: XmlElement, parameters: OozieParameterCollector) -> dict[str, str]:
        """Return the properties that `<global>` sets for all actions."""
        names = OozieExpressionNameResolver(lambda name: f"params.{parameters.register(name)}", reject_action_output)
        shared: dict[str, str] = {}
        for child in (part for parent in root.find_all("global") for part in parent.children):
            self.report.add_line(child.line, str(child))
            if child.name == "job-xml":
                self.report.set_status(
                    child.line,
                    LineImportStatus.UNSUPPORTED,
                    "the file is not read; move its properties to <configuration>",
                )
            for name, value in iter_properties(child):
                try:
                    shared[name] = translate_template(value, names)
                except UntranslatableError as error:
                    self.report.set_status(child.line, LineImportStatus.UNSUPPORTED, f"{format_name(name)}: {error}")
        return shared

    def _report_unused_properties(self, parameters: OozieParameterCollector) -> None:
        for name, prop in parameters.properties.items():
            if name not in {SUSPEND_PROPERTY, *parameters.names, *parameters.referenced}:
                self.report.add_line(prop.line, f"{name}={prop.value}")
                self.report.set_status(prop.line, LineImportStatus.IGNORED, "no task uses this property")

    # ── Sub-workflows ───────────────────────────────────────────────────────────────────────────────────────────

    def _translate_sub_workflow(
        self, action: OozieSubWorkflowAction, referrer: str, resolver: OoziePropertyResolver
    ) -> dict[str, Json]:
        """Return the task fields that run a sub-workflow. Raise `UnsupportedActionError` if it cannot be resolved."""
        path = action.body.find("app-path")
        settings = dict(iter_properties(action.body.find("configuration")))
        inherits = action.body.find("propagate-configuration") is not None

        def inherited(name: str) -> str | None:
            if name in settings:
                return resolver.expand(settings[name])
            return resolver.get_value(name) if inherits else None

        name, app = self.resolve_app(resolver.expand(path.text if path else ""), referrer, action.body.line, inherited)

        def argument(name: str) -> str | None:
            """Return the value that the calling workflow passes for a property, with `${…}` unexpanded, or None."""
            is_propagated = inherits and (name not in app.parameters.properties or resolver.get_value(name) is not None)
            return settings.get(name, f"${{wf:conf('{name}')}}" if is_propagated else None)

        arguments = OoziePropertyResolver(argument, app.parameters)
        params: dict[str, Json] = {DIRECTORY_PARAM: f"{{{{ params.{DIRECTORY_PARAM} }}}}"}
        for oozie_name, param_name in app.parameters.names.items():
            text = arguments.get_value(oozie_name)
            if text is None:
                raise UnsupportedActionError(
                    f"the workflow '{name}' requires the property '{format_name(oozie_name)}', which is not set"
                )
            if oozie_name in settings or text != app.parameters.get_value(oozie_name):
                params[param_name] = translate_template(text, action.resolver)
        return {"workflow": name, "params": params}

    def resolve_app(
        self, path: str, referrer: str, line: SourceLocation, inherited: PropertyLookup
    ) -> tuple[str, TranslatedOozieWorkflow]:
        """Find and translate the Oozie workflow at a Hadoop path, and return its sub-workflow name and its translation.

        `referrer` is the file that contains the path.
        """
        for file in iter_candidate_files(path, PurePosixPath(referrer).parent, self.directory.path.name):
            for name, app in self._apps.get(file, ()):
                if all(inherited(key) == value for key, value in app.inherited_values.items()):
                    return name, app
            if file in self._import_stack or len(self._import_stack) > MAX_NESTING_DEPTH:
                chain = " → ".join([*self._import_stack[-5:], file])
                raise InvalidWorkflowError(
                    [f"{line}: the sub-workflows form a cycle or are nested too deeply: {format_name(chain)}"]
                )
            if len(self.workflows) > MAX_SUB_WORKFLOWS:
                raise InvalidWorkflowError([f"{line}: an import can have at most {MAX_SUB_WORKFLOWS} sub-workflows"])
            try:
                app = self.import_app(file, {}, inherited)
            except MissingFileError:
                continue
            except UnreadableFileError as error:
                raise UnsupportedActionError(str(error)) from error
            name = make_unique_name(sanitize_workflow_name(app.name, "oozie"), self.workflows)
            self.workflows[name] = app.definition
            self._apps.setdefault(file, []).append((name, app))
            return name, app
        raise UnsupportedActionError(
            f"there is no workflow '{format_name(path)}' in the import directory; {format_path_hint(path)}"
        )


_NON_NODE_ELEMENTS: Mapping[str, tuple[tuple[LineImportStatus, str], ...]] = {
    "parameters": (),
    "global": (),
    "info": (),
    "credentials": (
        (LineImportStatus.UNSUPPORTED, "credentials are not imported; the commands must obtain their own"),
    ),
}
"""The top-level elements that are not nodes, each with the statuses to report for it."""


def iter_candidate_files(
    path: str, base_dir: PurePosixPath, root_name: str = "", file: str = WORKFLOW_FILE
) -> Iterator[str]:
    """Yield the local files that a Hadoop path may refer to, from the longest path suffix to the shortest.

    Args:
        path: The Hadoop path. It may contain unresolved expressions.
        base_dir: The directory of the file that contains the path.
        root_name: The name of the import directory itself, if the path may end in it.
        file: The file name to append if the path refers to a directory.
    """
    # Only the components after the last unresolved expression help to identify the file.
    unknown, _, known = path.rpartition("}") if "${" in path else ("", "", path)
    parts = [part for part in re.sub(r"^\w+://[^/]*", "", known).split("/") if part not in ("", ".", "..")]
    if parts and not parts[-1].endswith(".xml"):
        parts.append(file)
    for first in range(max(0, len(parts) - _MAX_PATH_PARTS), len(parts) - 1):
        tail = PurePosixPath(*parts[first:])
        yield from dict.fromkeys([str(base_dir / tail), str(tail)])
    if parts[-2:-1] == [root_name]:
        yield parts[-1]
    if known.lstrip("/") == "".join(parts) != "" and ("wf:appPath()" in unknown or "/" not in path):
        yield str(base_dir / parts[0])


def reject_action_output(action: str, _: str) -> str:
    """Raise `UntranslatableError` for a reference to an action's output in text that belongs to no node."""
    raise UntranslatableError(f"the output of '{format_name(action)}' cannot be used outside a node")
