"""A `workflow.xml` becomes a definition, with those that it runs and a verdict for each line."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.validation import printable
from warrener.fs.confined import Folder, Line, Missing, Unreadable
from warrener.workflow.importers.base import Answer, Imported, Verdicts, free_name, workflow_name
from warrener.workflow.importers.oozie.actions import NoProgram, properties_of
from warrener.workflow.importers.oozie.document import Element, check_namespace, read_document
from warrener.workflow.importers.oozie.expressions import Names, Untranslatable, as_template
from warrener.workflow.importers.oozie.graph import MAX_NODES, Flow, NodeReader, Sort
from warrener.workflow.importers.oozie.properties import (
    FOLDER,
    Parameters,
    Property,
    PropertyLookup,
    PropertyResolver,
    advice_for_path,
    properties_in,
    read_config,
)
from warrener.workflow.importers.oozie.translator import SubWorkflow, Surroundings, Translation, deadline_of
from warrener.workflow.planning.sub_workflows import DEEPEST
from warrener.workflow.spec.workflow import MAX_WORKFLOWS

FILE = "workflow.xml"
PROPERTIES = "job.properties"
DEFAULTS = "config-default.xml"
SUSPENDED = "oozie.suspend.on.nodes"

_ASKED = re.compile(r"wf:actionData\(\s*(?:['\"]|&apos;|&quot;)([\w.-]+)")
_MOST_STEPS = 8
"""How many last steps of a path are tried for the file of a sub-workflow."""


def import_oozie(
    file: str, folder: Folder, *, name: str | None = None, given: Mapping[str, str] | None = None,
    config: Mapping[str, Property] | None = None,
) -> Imported:  # fmt: skip
    """Translate a `workflow.xml` and the workflows that it runs.

    Args:
        file: The path of the file below `folder`.
        folder: The directory in which all files are looked for.
        name: The name of the result. By default it is that of the Oozie workflow.
        given: Properties from the command line. They win over all others.
        config: The properties of a file that replaces the `job.properties` beside `file`.

    Raises:
        InvalidWorkflow: With all problems of the files.
    """
    importer = WorkflowImporter(folder, Verdicts())
    try:
        app = importer.app(file, importer.job_properties(file, given or {}, config))
    except Missing:
        raise InvalidWorkflow([f"there is no file '{printable(file)}' in {folder.path}"]) from None
    importer.verdicts.check()
    definition: dict[str, Json] = {"workflow": name or workflow_name(app.name, "oozie")}
    if importer.workflows:
        definition["workflows"] = importer.workflows
    return Imported(definition | app.definition, importer.verdicts, app.counts)


@dataclass(frozen=True, slots=True)
class App:
    """One translated file. `definition` lacks its name."""

    name: str
    definition: dict[str, Json]
    parameters: Parameters
    counts: dict[str, int]
    consulted: Mapping[str, str | None]
    """The properties of its caller on which the translation depends, with their values."""


@dataclass
class WorkflowImporter:
    """Translates the files of one import, each once."""

    folder: Folder
    verdicts: Verdicts
    workflows: dict[str, Json] = field(default_factory=dict)
    """The definitions of sub-workflows, by name."""
    _apps: dict[str, list[tuple[str, App]]] = field(default_factory=dict)
    """The sub-workflows with their names, by file. A file has several if its callers give it different paths."""
    _open: list[str] = field(default_factory=list)
    """The files that are being translated, each run by the one before it."""

    def app(self, file: str, given: Mapping[str, Property], inherited: PropertyLookup = lambda _: None) -> App:
        """Translate a file; raises Unreadable and InvalidWorkflow.

        `given` are the defaults of its parameters, and `inherited` finds the properties that its caller sets.
        """
        text = self.folder.read(file)
        root = read_document(text, self.folder.place(file).file)
        if root.name != "workflow-app":
            says = f"<{printable(root.name)}> is no workflow of Oozie: it begins with <workflow-app>"
            raise InvalidWorkflow([f"{root.line}: {says}"])
        self._open.append(file)
        check_namespace(root, self.verdicts)
        parameters = Parameters({**self._defaults(root, file), **given})
        resolver = PropertyResolver(inherited, parameters)
        flow = self._flow(root)
        tasks: dict[str, Json] = {}
        if not self.verdicts.found_problems:
            suspended = parameters.value(SUSPENDED) or ""
            folder = str(PurePosixPath(file).parent)
            around = Surroundings(
                parameters, "" if folder == "." else folder, self._shared(root, parameters),
                frozenset(_ASKED.findall(text)),
                frozenset(one.strip() for one in suspended.split(",")),
            )  # fmt: skip
            tasks = Translation(
                flow, around, self.verdicts, lambda asked: self._sub_workflow(asked, file, resolver)
            ).tasks()
        self._open.pop()
        own = {"type": "string", "default": str(self.folder.path), "description": "The folder of the workflow"}
        definition: dict[str, Json] = {"params": {FOLDER: own, **parameters.written()}}
        if deadline := deadline_of(root, parameters, self.verdicts):
            definition["defaults"] = deadline
        definition["tasks"] = tasks
        self._judge_properties(parameters)
        return App(root.attributes.get("name", ""), definition, parameters, flow.counts, resolver.consulted)

    def job_properties(
        self, file: str, given: Mapping[str, str], config: Mapping[str, Property] | None
    ) -> dict[str, Property]:
        """Return the properties of a submission: `given`, then `config` or else the `job.properties` beside `file`."""
        found = dict(
            read_config(str(PurePosixPath(file).parent / PROPERTIES), self.folder) if config is None else config
        )
        for name, one in found.items():
            self.verdicts.take(one.line, f"{name}={one.value}")
        for n, (name, value) in enumerate(given.items(), 1):
            found[name] = Property(Line("-D", n), value)
            self.verdicts.take(found[name].line, name)
        return found

    # ── the parts of a file that are no nodes ───────────────────────────────────────────────────────────────

    def _flow(self, root: Element) -> Flow:
        reader = NodeReader(self.verdicts)
        sorts = {sort.value for sort in Sort}
        elements = [child for child in root.children if child.name in sorts]
        if len(elements) > MAX_NODES:
            raise InvalidWorkflow([f"{root.line}: a workflow has at most {MAX_NODES:,} nodes here"])
        for child in root.children:
            if child.name not in sorts and child.name not in _PARTS:
                self.verdicts.wrong(child.line, f"there is no node <{printable(child.name)}>", child.name, sorts)
            for answer, says in _PARTS.get(child.name, ()):
                self.verdicts.take(child.line, str(child))
                self.verdicts.judge(child.line, answer, says)
        starts = sum(child.name == Sort.START for child in elements)
        if starts != 1:
            self.verdicts.wrong(root.line, f'a workflow has one <start to="…"/>, and this one has {starts or "none"}')
        return Flow([reader.read(element) for element in elements], self.verdicts)

    def _defaults(self, root: Element, file: str) -> dict[str, Property]:
        """Return the default values of properties: from `<parameters>`, then from `config-default.xml`."""
        found = read_config(str(PurePosixPath(file).parent / DEFAULTS), self.folder)
        for child in root.each("parameters"):
            found |= properties_in(child)
        return found

    def _shared(self, root: Element, parameters: Parameters) -> dict[str, str]:
        """Return the properties that `<global>` gives to all actions."""
        names = Names(lambda name: f"params.{parameters.use(name)}", no_output)
        shared: dict[str, str] = {}
        for child in (part for parent in root.each("global") for part in parent.children):
            self.verdicts.take(child.line, str(child))
            if child.name == "job-xml":
                self.verdicts.judge(
                    child.line, Answer.NO, "nobody reads its properties: write them into <configuration>"
                )
            for name, value in properties_of(child):
                try:
                    shared[name] = as_template(value, names)
                except Untranslatable as fault:
                    self.verdicts.judge(child.line, Answer.NO, f"{printable(name)}: {fault}")
        return shared

    def _judge_properties(self, parameters: Parameters) -> None:
        for name, one in parameters.known.items():
            if name not in {SUSPENDED, *parameters.names, *parameters.read}:
                self.verdicts.take(one.line, f"{name}={one.value}")
                self.verdicts.judge(one.line, Answer.LEFT_OUT, "no task asks for it")

    # ── workflows within workflows ──────────────────────────────────────────────────────────────────────────

    def _sub_workflow(self, asked: SubWorkflow, asking: str, resolver: PropertyResolver) -> dict[str, Json]:
        """Return the section of a task that runs another workflow; raises NoProgram if there is none."""
        path = asked.body.first("app-path")
        settings = dict(properties_of(asked.body.first("configuration")))
        inherits = asked.body.first("propagate-configuration") is not None

        def inherited(name: str) -> str | None:
            if name in settings:
                return resolver.fill(settings[name])
            return resolver.value(name) if inherits else None

        name, app = self.found(resolver.fill(path.text if path else ""), asking, asked.body.line, inherited)

        def argument(name: str) -> str | None:
            """Return the text that the caller passes; its own properties get their values only in a run."""
            is_propagated = inherits and (name not in app.parameters.known or resolver.value(name) is not None)
            return settings.get(name, f"${{wf:conf('{name}')}}" if is_propagated else None)

        arguments = PropertyResolver(argument, app.parameters)
        params: dict[str, Json] = {FOLDER: f"{{{{ params.{FOLDER} }}}}"}
        for theirs, ours in app.parameters.names.items():
            text = arguments.value(theirs)
            if text is None:
                raise NoProgram(f"the workflow '{name}' needs the property '{printable(theirs)}', and nobody gives it")
            if theirs in settings or text != app.parameters.value(theirs):
                params[ours] = as_template(text, asked.names)
        return {"workflow": name, "params": params}

    def found(self, path: str, asking: str, line: Line, inherited: PropertyLookup) -> tuple[str, App]:
        """Return the name and the translation of the workflow at a Hadoop path, which the file `asking` names."""
        for file in candidates(path, PurePosixPath(asking).parent, self.folder.path.name):
            for name, app in self._apps.get(file, ()):
                if all(inherited(key) == value for key, value in app.consulted.items()):
                    return name, app
            if file in self._open or len(self._open) > DEEPEST:
                way = " → ".join([*self._open[-5:], file])
                raise InvalidWorkflow([f"{line}: workflows run one another in a circle, or too deep: {printable(way)}"])
            if len(self.workflows) > MAX_WORKFLOWS:
                raise InvalidWorkflow([f"{line}: an import has at most {MAX_WORKFLOWS} sub-workflows"])
            try:
                app = self.app(file, {}, inherited)
            except Missing:
                continue
            except Unreadable as fault:
                raise NoProgram(str(fault)) from fault
            name = free_name(workflow_name(app.name, "oozie"), self.workflows)
            self.workflows[name] = app.definition
            self._apps.setdefault(file, []).append((name, app))
            return name, app
        raise NoProgram(f"there is no workflow '{printable(path)}' below the folder; {advice_for_path(path)}")


_PARTS: Mapping[str, tuple[tuple[Answer, str], ...]] = {
    "parameters": (), "global": (), "info": (),
    "credentials": ((Answer.NO, "there are no credentials here: the programs must find their own"),),
}  # fmt: skip
"""The elements beside the nodes, each with what is lost of it."""


def candidates(path: str, beside: PurePosixPath, top: str = "", file: str = FILE) -> Iterator[str]:
    """Yield the files that a path of Hadoop may mean: with all its steps first, then with fewer and fewer.

    `top`: the name of the import's own folder, if the path may end in it. `file`: the name of the file in a folder.
    """
    # Only the steps after the last unknown value say anything about the file.
    unknown, _, known = path.rpartition("}") if "${" in path else ("", "", path)
    steps = [step for step in re.sub(r"^\w+://[^/]*", "", known).split("/") if step not in ("", ".", "..")]
    if steps and not steps[-1].endswith(".xml"):
        steps.append(file)
    for first in range(max(0, len(steps) - _MOST_STEPS), len(steps) - 1):
        tail = PurePosixPath(*steps[first:])
        yield from dict.fromkeys([str(beside / tail), str(tail)])
    if steps[-2:-1] == [top]:
        yield steps[-1]
    if known.lstrip("/") == "".join(steps) != "" and ("wf:appPath()" in unknown or "/" not in path):
        yield str(beside / steps[0])


def no_output(action: str, _: str) -> str:
    """Refuse the output of an action, in a text that belongs to no node."""
    raise Untranslatable(f"'{printable(action)}' has no output there")
