"""Applies a file with a section for each kind, in one transaction.

Some problems depend on the database and on other sections, such as a policy that names an unknown limit. All sections
are therefore written, and the transaction is rolled back if any had a problem. A dry run takes the same path, so it
reports exactly what applying the file would do.

With `prune`, each section lists all objects of its kind, and the others are deleted, whether an earlier file or a
command has created them. Objects that hold people's data are reported instead. A file that describes the `server`
counts as having every section.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from warrener.api.admin import ApplyRequest, ApplyResponse, ObjectChange
from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.kinds import ObjectKind, list_kinds
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    ValidationProblem,
    find_non_json,
    format_problems,
)
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import (
    HANDLERS,
    KindRequest,
    PreparedSection,
)
from warrener_services.gateway.permissions import ROUTE_PERMISSIONS, current_access, format_kind_route
from warrener_services.gateway.state.audit import add_audit_objects, add_audit_project


class _DryRunRollbackError(Exception):
    """Rolls back the transaction of a dry run, and carries its result."""

    def __init__(self, changes: list[list[ObjectChange]]) -> None:
        self.changes = changes


async def apply_file(gateway: GatewayContext, request: ApplyRequest) -> ApplyResponse:
    """Create or replace all objects of a file, or none.

    Raises:
        ForbiddenError: If the caller may not apply one of the sections.
        InvalidWorkflowError: If the file is invalid. Each problem starts with its path in the file.
    """
    given = request.file
    if request.prune and "server" in given:
        given = {kind.plural: {} for kind in list_kinds("apply") if kind.name != "secret"} | given
    kinds = [kind for kind in list_kinds("apply") if given.keys() & {kind.plural, *kind.other_sections}]
    projects = {HANDLERS[kind.name, "apply"]: _authorize(kind) for kind in kinds}
    file, problems = _normalize_file(given)
    sections: list[PreparedSection] = []
    for prepare, project in projects.items():
        try:
            kind_request = KindRequest(gateway, project=project, by=request.by, prune=request.prune)
            sections.append(await prepare(kind_request, file))
        except InvalidWorkflowError as error:
            problems += error.problems

    omitted: list[str] = []
    for section in sections:
        if request.prune and section.describe_omitted is not None:
            omitted += await gateway.read(section.describe_omitted)
    write = partial(_write_sections, sections, problems, is_dry_run=request.dry_run)
    try:
        results = await gateway.write_journal(write)  # The journal's lock also orders concurrent requests.
    except _DryRunRollbackError as rollback:
        results = rollback.changes
    else:
        gateway.invalidate_admin_files()
        for project, changes in zip(projects.values(), results, strict=True):
            add_audit_objects(project, (change.object for change in changes if change.outcome != "unchanged"))
        for section, changes in zip(sections, results, strict=True):
            if section.finish is not None:
                await section.finish(changes)
    return ApplyResponse(
        changes=[change for changes in results for change in changes], omitted=omitted, dry_run=request.dry_run
    )


def _write_sections(
    sections: list[PreparedSection], earlier_problems: list[str], journal: EventJournal, *, is_dry_run: bool
) -> list[list[ObjectChange]]:
    written = []
    problems = [*earlier_problems]
    for section in sections:
        try:
            written.append(section.write(journal))
        except InvalidWorkflowError as error:
            problems += error.problems
    if problems:
        raise InvalidWorkflowError(problems)
    if is_dry_run:
        raise _DryRunRollbackError(written)
    return written


def _authorize(kind: ObjectKind) -> str:
    """Check that the caller may apply a kind, and return the objects' project, which is empty for the installation."""
    access = replace(current_access.get(), permission=ROUTE_PERMISSIONS[format_kind_route(kind, "apply")])
    project = access.project if kind.scope == "project" else ""
    add_audit_project(project)
    access.check_route()
    return project


def _normalize_file(given: dict[str, Json]) -> tuple[dict[str, Json], list[str]]:
    """Return a file in which every section is a mapping and no definition is abbreviated, and its problems."""
    if problems := [*find_non_json(given)]:
        raise InvalidWorkflowError(format_problems(problems))
    file = dict(given)
    kinds = list_kinds("apply")
    known = [section for kind in kinds for section in (kind.plural, *kind.other_sections)]
    message = f"unknown section; the sections are {', '.join(known)}"
    problems += (ValidationProblem((name,), message, name, known) for name in file if name not in known)
    for kind in (kind for kind in kinds if kind.plural in file):
        section = file[kind.plural]
        if section is None:  # In YAML, this is what remains when the last entry is deleted.
            file[kind.plural] = {}
        elif not isinstance(section, dict) or len(section) > MAX_PAGE_SIZE:
            problems.append(ValidationProblem((kind.plural,), f"expected a mapping of up to {MAX_PAGE_SIZE:,} entries"))
            file[kind.plural] = {}
        elif kind.shorthand:
            file[kind.plural] = {
                name: value if isinstance(value, dict) else {kind.shorthand: value} for name, value in section.items()
            }
    return file, format_problems(problems)
