"""Targets and programs, which are stored together as the versions of one file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from warrener.api.admin import (
    ObjectChange,
    ProgramView,
    TargetDetailView,
    TargetsFileView,
    TargetView,
)
from warrener.api.kinds import KINDS
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import format_name, suggest_name
from warrener.workflows import targets_config
from warrener_services.control_plane.events.journal import EventJournal
from warrener_services.gateway.kinds.base import (
    KindRequest,
    PreparedSection,
    describe_change,
    handles,
)
from warrener_services.gateway.kinds.versioned_files import get_file_view_fields, load_applied_file, save_file
from warrener_services.gateway.queries.visibility import is_visible_name


@handles("list", "target")
async def list_targets(request: KindRequest) -> TargetsFileView:
    """Return the current targets file. Its version is 0 if no file has been applied yet.

    Only administrators get the accounts of other owners.
    """
    now = request.gateway.clock.now()
    row, suspensions = await request.gateway.read(
        lambda tx: (tx.targets.get_effective(), tx.suspensions.load(now).list_all())
    )
    paused = {item.name: item.format_origin() for item in suspensions if item.scope == "target"}
    fields = get_file_view_fields(row)
    file = fields.get("file", {})
    views = _build_target_views(file)
    for target in (file.get("targets") or {}).values():
        if target and target.get("accounts"):
            accounts = target["accounts"].items()
            target["accounts"] = {owner: account for owner, account in accounts if is_visible_name("owner", owner)}
            if not target["accounts"]:
                del target["account"]  # Clients parse the file, and `per owner` is invalid without accounts.
    return TargetsFileView(**fields, paused=paused, targets=views)


def _build_target_views(file: Mapping[str, Json]) -> list[TargetView]:
    """Summarize the targets of an applied file, including `local` if a program is defined for it."""
    config = targets_config.parse_targets_config(file, is_applied=True)
    views = []
    for name in dict.fromkeys([*config.targets, *(name for places in config.programs.values() for name in places)]):
        target = config.targets.get(name)
        given = file.get("targets", {}).get(name) or {}
        views.append(
            TargetView(
                name=name,
                type=target and target.type,
                defaults=given.get("defaults", {}),
                max=given.get("max", {}),
                options={option: [*values] for option, values in target.options.items()} if target else {},
                programs=[program for program, places in config.programs.items() if name in places],
                account_count=len(target.accounts) if target else 0,
            )
        )
    return views


@handles("get", "target")
async def get_target(request: KindRequest) -> TargetDetailView:
    """Return the definition of a target and its programs."""
    found = await list_targets(request)
    name = request.name
    _check_exists(request, [target.name for target in found.targets])
    installed = {key: places[name] for key, places in found.file.get("programs", {}).items() if name in places}
    return TargetDetailView(name=name, definition=found.file.get("targets", {}).get(name, {}), programs=installed)


@handles("list", "program")
async def list_programs(request: KindRequest) -> list[ProgramView]:
    """List the programs that jobs can name."""
    programs = (await list_targets(request)).file.get("programs", {})
    return [ProgramView(name=name, targets=places) for name, places in programs.items()]


@handles("get", "program")
async def get_program(request: KindRequest) -> ProgramView:
    """Return a program's definition for each target."""
    found = {view.name: view for view in await list_programs(request)}
    _check_exists(request, [*found])
    return found[request.name]


@handles("apply", "target", "program")
async def prepare_targets(request: KindRequest, file: Mapping[str, Json]) -> PreparedSection:
    """Create or replace a target or a program. This affects only the runs that are planned afterwards."""

    def write(journal: EventJournal) -> list[ObjectChange]:
        old = load_applied_file(journal.tx.targets)
        new = {key: value for key, value in old.items() if not (request.prune and (key in file or "server" in file))}
        changes: list[ObjectChange] = []
        for kind in (KINDS["target"], KINDS["program"]):
            before = old.get(kind.plural, {})
            given = file.get(kind.plural, {})
            if given:
                new[kind.plural] = new.get(kind.plural, {}) | given
            changes += (describe_change(f"{kind.name}/{name}", before.get(name), given[name]) for name in given)
            deleted = [name for name in before if name not in new.get(kind.plural, {})]
            changes += (describe_change(f"{kind.name}/{name}", before[name], None) for name in deleted)
        for key in KINDS["target"].other_sections:
            if key in file:
                new[key] = file[key]
                changes.append(describe_change(key, {key: old[key]} if key in old else None, {key: new[key]}))
            elif key in old and key not in new:
                changes.append(describe_change(key, {key: old[key]}, None))
        targets_config.parse_targets_config(new)
        save_file(journal.tx.targets, new, request)
        return changes

    return PreparedSection(write)


@handles("delete", "target", "program")
async def delete_definition(request: KindRequest) -> ObjectChange:
    """Delete a target on which no program is installed, or a program. Planned runs are not affected."""

    def write(journal: EventJournal) -> None:
        file = load_applied_file(journal.tx.targets)
        section = file.get(KINDS[request.kind].plural, {})
        _check_exists(request, [*section])
        del section[request.name]
        if not section:
            del file[KINDS[request.kind].plural]
        try:
            targets_config.parse_targets_config(file, is_applied=True)
        except InvalidWorkflowError as error:
            user = error.problems[0].partition(": ")[0]
            raise ConflictError(f"{user} still needs this {request.kind}; change or delete that first") from error
        save_file(journal.tx.targets, file, request)

    await request.gateway.write_journal(write)
    request.gateway.invalidate_admin_files()
    return request.describe_deletion()


def _check_exists(request: KindRequest, known: Sequence[str]) -> None:
    if request.name not in known:
        hint = suggest_name(request.name, known) or f"; `warrener admin get {request.kind}s` lists them"
        raise NotFoundError(f"there is no {request.kind} {format_name(request.name)!r}{hint}")
