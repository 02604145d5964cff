"""Decides whether continuing a run has two readings, and rejects the request until a person has chosen one.

    cause                                                 choices
    a cleanup has run after uncached work                 keep-work, repeat-work
    a call or a person has changed the call's input       keep-work, repeat-work
    uncached work has new software or undeclared files    keep-work, repeat-work
    a file of `config` or `--params` has been edited      old-config, new-config
    a variable that the tasks use is no longer known      supply it, without-variables

Every linked run passes `decide_continuation`. It asks about one cause at a time, and each choice that it offers
includes the choices that the request has already made.
"""

from __future__ import annotations

import asyncio
import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from warrener.api.runs import RerunRequest
from warrener.core.errors import Choice, ChoiceRequiredError, ConflictError, InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.model.package_changes import describe_package_change
from warrener.model.run_states import RerunChoice, RerunMode, RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskRole, TaskState
from warrener.workflows.configuration_files import (
    CONFIGURATION_FIELD,
    Configuration,
    apply_edits,
    drop_unchanged,
    list_configuration_paths,
    parse_configuration_sources,
    read_configuration_files,
)
from warrener.workflows.param_layers import merge_params
from warrener.workflows.spec.software import PROJECT_ENVIRONMENT_FIELD
from warrener.workflows.spec.value_types import add_value_types
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.cleanups import list_cleanup_calls, list_cleanup_tasks
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.finished_work import is_uncached_work, list_cached_before_work
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explanation_formatting import format_list
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.runs.changed_inputs import describe_unclear_change, find_doubts
from warrener_services.gateway.runs.command_variables import list_unknown_variables

_SELECTING_MODES = (RerunMode.FROM, RerunMode.ONLY)
_MAX_NAMED_CAUSES = 5
_MAX_EARLY_CHECKS = 500
_OPPOSITES = (
    (RerunChoice.KEEP_WORK, RerunChoice.REPEAT_WORK),
    (RerunChoice.OLD_CONFIG, RerunChoice.NEW_CONFIG),
)


class Continuation(NamedTuple):
    """How a linked run continues its chain.

    Attributes:
        definition: Its definition.
        params: Its parameters, before those that the definition no longer has are dropped.
        has_new_config: Whether edited files have changed either.
        repeats_work: The field of its `RunRow`.
        env_id: Likewise.
    """

    definition: dict[str, Json]
    params: dict[str, Json]
    has_new_config: bool
    repeats_work: bool | None
    env_id: str | None


@dataclass(frozen=True)
class _Request:
    """A request to continue the run `old`. `command` is what makes it in a terminal, without any choices."""

    old: RunRow
    fields: RerunRequest
    command: Sequence[str]

    def offer(self, label: str, choice: RerunChoice | None = None, variables: Sequence[str] = ()) -> Choice:
        chosen = [*map(str, [*self.fields.choose, *([choice] if choice else [])])]
        return Choice.build(label, self.command, chosen, variables)

    def refuse(self, cause: str, *choices: Choice) -> ChoiceRequiredError:
        return ChoiceRequiredError(f"run {self.old.id} was not continued, because {cause}", choices)


async def decide_continuation(
    gateway: GatewayContext, old: RunRow, fields: RerunRequest, definition: dict[str, Json], *,
    mode: RerunMode | None, command: Sequence[str], needs_new_config: bool,
) -> Continuation | None:  # fmt: skip
    """Return how a finished run is continued, if that has one reading or the request has chosen one.

    Args:
        gateway: The gateway.
        old: The latest run of the chain.
        fields: The request.
        definition: The definition of `old`, or the edited one.
        mode: What the request does with the tasks that it names.
        command: The words of the command that makes this request, without `--choose`.
        needs_new_config: Whether only new values would give the run anything to do. Without them, None is returned.

    Raises:
        ChoiceRequiredError: If there are two readings.
        ConflictError: If the request's choices contradict each other.
    """
    for pair in _OPPOSITES:
        if {*pair} <= {*fields.choose}:
            raise ConflictError(f"choose only one of {' and '.join(pair)}")
    request = _Request(old, fields, command)
    definition, params, has_new_config = await _decide_configuration(gateway, request, definition)
    if needs_new_config and not has_new_config:
        return None
    repeats_work = await _decide_work(gateway, request, mode, definition)
    return Continuation(definition, params, has_new_config, repeats_work, await _decide_variables(gateway, request))


# ── Finished work ───────────────────────────────────────────────────────────────────────────────────────────


async def _decide_work(
    gateway: GatewayContext, request: _Request, mode: RerunMode | None, definition: Mapping[str, Json]
) -> bool | None:
    if RerunChoice.REPEAT_WORK in request.fields.choose:
        if mode in _SELECTING_MODES:
            raise ConflictError(f"repeat-work cannot be combined with --{mode}, which keeps the work of other tasks")
        return True
    if RerunChoice.KEEP_WORK in request.fields.choose:
        return False
    if mode in _SELECTING_MODES:
        if mode is RerunMode.FROM:
            await _check_unselected_work(gateway, request)
        return None
    causes = await gateway.read(lambda tx: _list_doubtful_work(tx, request.old))
    causes += await _list_doubtful_changes(gateway, request.old, definition)
    if not (cause := "; and because ".join(causes[:_MAX_NAMED_CAUSES])):
        return None
    raise request.refuse(
        cause,
        request.offer("Keep the finished work", RerunChoice.KEEP_WORK),
        request.offer("Repeat the finished work", RerunChoice.REPEAT_WORK),
    )


async def _check_unselected_work(gateway: GatewayContext, request: _Request) -> None:
    """Ask if a cached task would make uncached work run that is not selected. The linked run asks about the rest."""
    cached = await gateway.read(lambda tx: list_cached_before_work(tx, request.old.id, request.fields.tasks))
    for doubt, names in (await find_doubts(gateway, request.old, cached)).items():
        advice = f"to repeat that work and what follows it, add --from {shlex.quote(names[0])}"
        cause = f"{doubt} since {format_list(names)} finished; {advice}"
        raise request.refuse(cause, request.offer("Keep the finished work", RerunChoice.KEEP_WORK))


def _list_doubtful_work(tx: Transaction, run: RunRow) -> list[str]:
    """Say which events during a run may or may not have outdated its finished work."""
    causes = []
    cleanups, work = _find_endangered_work(tx, run)
    if work:
        subject = f"cleanups {format_list(cleanups)} have" if cleanups[1:] else f"cleanup {cleanups[0]} has"
        causes.append(f"the {subject} run after {format_list(work)}, and may have undone that work")
    if change := describe_unclear_change(tx, run):
        causes.append(f"{change}; its result is outdated unless it has made that change itself")
    return causes


async def _list_doubtful_changes(gateway: GatewayContext, run: RunRow, definition: Mapping[str, Json]) -> list[str]:
    """Say which changes since a run may or may not have outdated its finished uncached work."""

    def load(tx: Transaction) -> tuple[list[TaskRow], dict[str, list[str]]]:
        work = [*filter(is_uncached_work, _iter_results(tx, [*reversed(tx.runs.list_chain(run))]))]
        doubts = dict[str, list[str]]()
        for row in tx.tasks.list_by_run(run.id):
            if row.wait_state.undecided:
                doubts.setdefault(row.wait_state.input_doubt, []).append(row.name)
        return work, doubts

    work, doubts = await gateway.read(load)
    if work and not doubts:
        text = await gateway.read(lambda tx: tx.runs.require_definition(run.digest))
        earlier = _get_locked_versions(await asyncio.to_thread(json.loads, text))
        calls = [row.name for row in work if row.kind == TaskKind.JOB and "function" in row.spec.body]
        if calls and (change := describe_package_change(earlier, _get_locked_versions(definition))):
            doubts[change] = calls
    if work and not doubts:
        cached = await gateway.read(lambda tx: list_cached_before_work(tx, run.id))
        # A linked run checks its uncached tasks itself. This leaves it the items of lists that may have changed.
        rows = await gateway.read(lambda tx: tx.tasks.list_top_level(run.id))
        fixed_maps = {row.n for row in rows if "size" in row.for_each}
        tasks = [row for row in work if row.parent is None or row.parent in fixed_maps][:_MAX_EARLY_CHECKS]
        doubts = await find_doubts(gateway, run, [*tasks, *cached])
    return [f"{doubt} since {format_list(names)} finished" for doubt, names in doubts.items()]


def _get_locked_versions(definition: Mapping[str, Json]) -> dict[str, str]:
    versions: dict[str, str] = (definition.get(PROJECT_ENVIRONMENT_FIELD) or {}).get("locked_versions", {})
    return versions


def _find_endangered_work(tx: Transaction, run: RunRow) -> tuple[list[str], list[str]]:
    """Return the names of the cleanups since a person's last choice, and of the reusable uncached work before them."""
    chain = [*reversed(tx.runs.list_chain(run))]
    cleanups = dict[int, TaskRow]()
    for member in chain:
        cleanups = _find_cleanups(tx, member)
        if any(map(_has_worked, cleanups.values())):
            break
        if member.repeats_work is not None or member.rerun_mode in _SELECTING_MODES:
            return [], []
    started = [row for row in cleanups.values() if _has_worked(row)]
    if not started:
        return [], []
    end = max(row.finished_at or run.finished_at or run.accepted_at for row in started)
    work = [
        row.history_name if row.is_for_item else row.name
        for row in _iter_results(tx, chain)
        if not (row.run == started[0].run and (row.n in cleanups or row.parent in cleanups))
        and is_uncached_work(row)
        and (not row.attempt or (row.finished_at or end) <= end)  # A result without an attempt is older than its run.
    ]
    return [row.name for row in started], [*dict.fromkeys(work)]


def _find_cleanups(tx: Transaction, run: RunRow) -> dict[int, TaskRow]:
    rows = tx.tasks.list_top_level(run.id)
    if driver := next((row for row in rows if row.policy.is_workflow_function), None):
        return {row.n: row for row in list_cleanup_calls(driver, rows)}
    return {row.n: row for row in list_cleanup_tasks(rows, tx.tasks.list_top_level_needs(run.id))}


def _has_worked(row: TaskRow) -> bool:
    """Return whether a task may have changed something outside its run. A map has no attempts of its own."""
    has_started = row.attempt > 0 or (
        bool(row.for_each) and row.state not in (TaskState.SKIPPED, TaskState.UPSTREAM_FAILED)
    )
    return (
        has_started and row.kind in (TaskKind.JOB, TaskKind.CALL, TaskKind.STAGE) and row.role is not TaskRole.PUBLISH
    )


def _iter_results(tx: Transaction, chain: Sequence[RunRow]) -> Iterator[TaskRow]:
    """Yield the latest execution of each task in a chain, newest run first, as far as a linked run looks back."""
    seen = set[str]()
    for member in chain:
        rows = tx.tasks.list_by_run(member.id)
        undecided = tx.tasks.load([row.wait_state.undecided for row in rows if row.wait_state.undecided])
        for row in (*rows, *undecided.values()):
            if row.has_executed and row.name not in seen:
                seen.add(row.name)
                yield row
        calls = [row for row in rows if row.policy.is_dynamic and row.attempt]
        cleanups = _find_cleanups(tx, member) if calls and member.state != RunState.SUCCEEDED else {}
        if member.repeats_work or any(row.n not in cleanups for row in calls):
            return


# ── Configuration files ─────────────────────────────────────────────────────────────────────────────────────


async def _decide_configuration(
    gateway: GatewayContext, request: _Request, definition: dict[str, Json]
) -> tuple[dict[str, Json], dict[str, Json], bool]:
    old, fields = request.old, request.fields
    sources = parse_configuration_sources(definition)
    if fields.params_source is not None:
        sources.append(fields.params_source.model_dump(mode="json"))
    # A file that has been read again replaces its earlier entry.
    sources = [*{(source.get("values") is None, *source["paths"]): source for source in sources}.values()]
    definition = {**definition, CONFIGURATION_FIELD: sources} if sources else definition
    config = definition.get("config")
    earlier = Configuration(config if isinstance(config, dict) else {}, json.loads(old.params))
    kept = earlier._replace(params=merge_params(earlier.params, fields.params))
    if not sources or RerunChoice.OLD_CONFIG in fields.choose:
        return definition, dict(kept.params), False
    paths = list_configuration_paths(sources)
    texts = {path: fields.config_texts[path] for path in paths if path in fields.config_texts}
    caller = current_access.get().caller
    # Anyone can name any path in a definition, so the server reads files only for the person whose rights it has.
    if gateway.local_server is not None and (caller.is_built_in or (caller.is_admin and caller.owns(old.owner))):
        texts = await asyncio.to_thread(read_configuration_files, paths) | texts
    is_chosen = RerunChoice.NEW_CONFIG in fields.choose
    try:
        edited, updated = await asyncio.to_thread(apply_edits, definition, sources, texts, earlier)
    except InvalidWorkflowError as error:
        if is_chosen:
            raise
        raise _refuse_edit(
            request, f"its configuration has been edited, and is invalid ({error.problems[0]})"
        ) from error
    edited = edited._replace(params=merge_params(edited.params, drop_unchanged(fields.params, earlier.params)))
    if not (names := kept.list_differences(edited)):
        return definition, dict(kept.params), False
    if not is_chosen:
        files = " or ".join(map(shlex.quote, _list_edited_paths(definition, sources, texts, earlier)))
        raise _refuse_edit(request, f"{files} has changed since the run was submitted, in {format_list(names)}")
    config = {"config": edited.config} if edited.config or "config" in definition else {}
    return (
        add_value_types({**definition, **config, CONFIGURATION_FIELD: updated}, edited.types),
        dict(edited.params),
        True,
    )


def _list_edited_paths(
    definition: Mapping[str, Json], sources: Sequence[Json], texts: Mapping[str, str], earlier: Configuration
) -> list[str]:
    edited = (one for one in sources if earlier.list_differences(apply_edits(definition, [one], texts, earlier)[0]))
    return list_configuration_paths(edited) or [*texts]


def _refuse_edit(request: _Request, cause: str) -> ChoiceRequiredError:
    return request.refuse(
        cause,
        request.offer("Use the old values", RerunChoice.OLD_CONFIG),
        request.offer("Use the edited file", RerunChoice.NEW_CONFIG),
    )


# ── Variables ───────────────────────────────────────────────────────────────────────────────────────────────


async def _decide_variables(gateway: GatewayContext, request: _Request) -> str | None:
    """Return the ID of the linked run's variables. A local command has just given the old run its own."""
    old, given = request.old, request.fields.variables
    if unused := sorted(given.keys() - json.loads(old.used_variables or "{}").keys()):
        raise ConflictError(f"variables: run {old.id} has not used {format_list(unused)} from its command; omit that")
    if invalid := [name for name, value in given.items() if "\0" in value]:
        raise InvalidWorkflowError([f"variables.{name}: a variable cannot contain a NUL character" for name in invalid])
    if (server := gateway.local_server) is None:
        return old.env_id
    unknown = [name for name in list_unknown_variables(old, server.find_env(old.env_id)) if name not in given]
    if unknown and RerunChoice.WITHOUT_VARIABLES not in request.fields.choose:
        names = format_list(unknown)
        raise request.refuse(
            f"its tasks use {format_list([f'${name}' for name in unknown])} from the command that started it, "
            f"and {'these values are' if unknown[1:] else 'that value is'} no longer known",
            request.offer(f"Go on without {names}", RerunChoice.WITHOUT_VARIABLES),
            request.offer(f"Supply {names}", variables=[*given, *unknown]),
        )
    return await server.derive_env(old.env_id, {**dict.fromkeys(unknown), **given}) if unknown or given else old.env_id
