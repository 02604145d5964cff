"""Any file of Oozie, by its root. A bundle becomes a workflow for each coordinator, with one label."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from pathlib import PurePosixPath

from warrener.errors import InvalidWorkflow
from warrener.files.folder import Folder, Unreadable
from warrener.values.json_text import Json
from warrener.values.problems import join
from warrener.workflows.definition import Definition
from warrener.workflows.imports.names import free_name, workflow_name
from warrener.workflows.imports.oozie.coordinators.coordinator import Coordinator, child_of, document_at, settings_of
from warrener.workflows.imports.oozie.coordinators.scope import PropertyScope
from warrener.workflows.imports.oozie.document import Element, check_namespace, read_document
from warrener.workflows.imports.oozie.importing import WorkflowImporter, import_oozie
from warrener.workflows.imports.oozie.parameters import Property, read_config
from warrener.workflows.imports.verdicts import Answer, Imported, Verdicts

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
