"""Users, projects and worker pools. They refer to each other, so one function applies their sections.

Applying never undoes an emergency measure: a disabled user stays disabled, and a revoked pool stays revoked.
Pruning deletes none of them, because they own runs and files. The project and the pool `default` exist without a
definition, so they return to their initial fields.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from warrener.api.admin import ObjectChange
from warrener.api.installation import ServerDefinition
from warrener.api.pools import PoolDefinition
from warrener.api.users import ProjectDefinition, ProjectSections, UserDefinition
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.field_types import MAX_INT32
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import ValidationProblem, format_problems
from warrener.model.ids import DEFAULT_PROJECT
from warrener.model.pools import DEFAULT_POOL
from warrener.model.users import MemberKind
from warrener.workflows.spec.base import validate_model
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.pools import PoolRow
from warrener_services.control_plane.db.rows.users import ProjectMemberRow, ProjectRow, UserRow
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.kinds.base import (
    KindRequest,
    PreparedSection,
    describe_change,
    handles,
    wait_for_schedulers,
)
from warrener_services.gateway.middleware.users import confirm_caller
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.state.audit import add_audit_objects, add_audit_project


@handles("apply", "user", "project", "pool")
async def prepare_projects(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Create or replace a user, a project or a worker pool.

    A project's members are created if necessary, and members that its definition does not name lose their roles.
    """
    caller = current_access.get().caller
    problems = list[ValidationProblem]()
    given = {name: file[name] for name in ProjectSections.model_fields if name in file}
    if "server" in file:  # The gateway does not act on it, but the file is valid or invalid as a whole.
        validate_model(ServerDefinition, file["server"], ("server",), problems)
    if (sections := validate_model(ProjectSections, given, (), problems)) is None or problems:
        raise InvalidWorkflowError(format_problems(problems))
    members = sorted({name for project in sections.projects.values() for name in project.members})

    def write(journal: EventJournal) -> list[ObjectChange]:
        tx = journal.tx
        now = journal.now
        confirm_caller(tx, caller, now)
        _check_pool_projects(tx, sections)
        changes = [
            *(_write_user(tx, name, user, now) for name, user in sections.users.items()),
            *(describe_change(f"user/{name}", None, {}) for name in members if tx.users.add(UserRow(name, now))),
            *(_write_project(tx, *item) for item in sections.projects.items()),
            *(_write_pool(tx, *item) for item in sections.pools.items()),
        ]
        resets = []
        if request.prune and "projects" in file and DEFAULT_PROJECT not in sections.projects:
            resets.append(_reset_default_project(tx))
        if request.prune and "pools" in file and DEFAULT_POOL not in sections.pools:
            resets.append(_write_pool(tx, DEFAULT_POOL, PoolDefinition.model_validate({"projects": "all"})))
        return changes + [change for change in resets if change.outcome != "unchanged"]

    async def finish(changes: list[ObjectChange]) -> None:
        for change in changes:  # The audit log must show who was given which role.
            kind, _, name = change.object.partition("/")
            if change.differences:
                project = name if kind == "project" else ""
                add_audit_project(project)
                add_audit_objects(project, (f"{change.object} {line}" for line in change.differences))
        if any(change.outcome != "unchanged" and change.object.startswith("pool/") for change in changes):
            await wait_for_schedulers()

    return PreparedSection(write, finish, lambda tx: _describe_omitted(tx, sections))


def _compare(reference: str, old: Json, new: Json, warnings: Sequence[str] = ()) -> ObjectChange:
    """Compare two definitions. The fields of a new object are listed too, because they include roles and defaults."""
    change = describe_change(reference, old or {}, new, warnings)
    return change.model_copy(update={"outcome": "created"}) if old is None else change


def _write_user(tx: Transaction, name: str, user: UserDefinition, now: datetime) -> ObjectChange:
    old = tx.users.get(name)
    tx.users.add(UserRow(name, now))
    tx.users.update(
        name, is_admin=user.admin, is_service_account=user.service_account, can_impersonate=user.impersonate
    )
    flags = old and {
        "admin": old.is_admin,
        "service_account": old.is_service_account,
        "impersonate": old.can_impersonate,
    }
    before = flags and {flag: True for flag in flags if flags[flag]}
    warning = f"The user stays disabled until you run `warrener admin users update {name} --enable`."
    return _compare(
        f"user/{name}", before, user.model_dump(exclude_defaults=True), [warning] if old and old.is_disabled else []
    )


def _write_project(tx: Transaction, name: str, project: ProjectDefinition) -> ObjectChange:
    before = _describe_project(tx, name)
    quotas = project.quotas
    row = tx.projects.get(name) or ProjectRow(name)
    row = replace(
        row, description=project.description, max_priority=project.max_priority, max_active_runs=quotas.active_runs
    )
    if quotas.storage != "auto":
        row = replace(row, max_stored_bytes=quotas.storage, has_auto_quota=None)
    elif not row.has_auto_quota:
        row = replace(row, max_stored_bytes=None, has_auto_quota=True)
    tx.projects.set(row)
    old = tx.projects.list_members(name)
    for kind, roles in ((MemberKind.USER, project.members), (MemberKind.GROUP, project.groups)):
        held = {row.name: row.role for row in old if row.kind == kind}
        for member in () if project.keep_other_members else held.keys() - roles.keys():
            tx.projects.delete_member(name, kind, member)
        for member, role in roles.items() - held.items():
            tx.projects.set_member(ProjectMemberRow(name, kind, member, role))
            user = tx.users.get(member) if kind is MemberKind.USER else None
            if user and user.default_project is None and not user.is_admin:
                tx.users.update(member, default_project=name)
    return _compare(f"project/{name}", before, _describe_project(tx, name))


def _reset_default_project(tx: Transaction) -> ObjectChange:
    before = _describe_project(tx, DEFAULT_PROJECT)
    initial = ProjectRow(DEFAULT_PROJECT)
    tx.projects.set(replace(initial, stored_bytes=(tx.projects.get(DEFAULT_PROJECT) or initial).stored_bytes))
    return _compare(f"project/{DEFAULT_PROJECT}", before, _describe_project(tx, DEFAULT_PROJECT))


def _describe_project(tx: Transaction, name: str) -> Json:
    if (row := tx.projects.get(name)) is None:
        return None
    fields: dict[str, Json] = {
        **({"description": row.description} if row.description else {}),
        "max_priority": row.max_priority,
        "quotas": {
            "active_runs": row.max_active_runs,
            "storage": "auto" if row.has_auto_quota else row.max_stored_bytes,
        },
    }
    for member in tx.projects.list_members(name):
        fields.setdefault("members" if member.kind == MemberKind.USER else "groups", {})[member.name] = member.role
    return fields


def _check_pool_projects(tx: Transaction, sections: ProjectSections) -> None:
    """Reject unknown projects, because a misspelled name would leave the real project's work in the pool `default`.

    An installation without users needs no project rows, so any name is accepted while there are none.
    """
    known = sorted({row.name for row in tx.projects.list_all()} | sections.projects.keys())
    problems = [
        ValidationProblem(
            ("pools", name, "projects", n), f"there is no project '{project}'; add it to `projects`", project, known
        )
        for name, pool in sections.pools.items()
        for n, project in enumerate(pool.projects or ())
        if project not in known
    ]
    if problems and known != [DEFAULT_PROJECT]:
        raise InvalidWorkflowError(format_problems(problems))


def _write_pool(tx: Transaction, name: str, pool: PoolDefinition) -> ObjectChange:
    def describe(row: PoolRow) -> Json:
        projects = "all" if row.projects is None else [*row.projects]
        return {"projects": projects, "require_containers": row.requires_containers}

    old = tx.pools.get_for_update(name)
    served = None if pool.projects is None else tuple(sorted({*pool.projects}))
    new = (old or PoolRow(name))._replace(projects=served, requires_containers=pool.require_containers)
    tx.pools.save(new)
    warning = f"The pool stays revoked until you run `warrener admin pools rotate {name}`."
    return _compare(f"pool/{name}", old and describe(old), describe(new), [warning] if new.revoked_at else [])


def _describe_omitted(tx: Transaction, sections: ProjectSections) -> list[str]:
    """Return a sentence for each privileged user, project and active pool that a file does not name."""
    users = [
        f"user/{row.name} is not in the file, and stays {'an administrator' if row.is_admin else 'a service account'}. "
        f"To change that: warrener admin set user/{row.name}"
        for row in tx.users.list_page("", MAX_INT32)
        if (row.is_admin or row.is_service_account) and not row.is_disabled and row.name not in sections.users
    ]
    projects = [
        f"project/{row.name} is not in the file, and keeps its data and members. To close it, list it without members."
        for row in tx.projects.list_all()
        if row.name not in sections.projects and (row.name != DEFAULT_PROJECT or tx.projects.list_members(row.name))
    ]
    pools = [
        f"pool/{name} is not in the file, and still gets work. To stop that: warrener admin pools revoke {name}"
        for name in tx.pools.load().active
        if name not in (*sections.pools, DEFAULT_POOL)
    ]
    return users + projects + pools
