"""Validate, create and control backfills. The scheduler that leads the schedule's shard starts their runs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import islice

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.schedules import MAX_UNCONFIRMED_RUNS, BackfillRequest, BackfillView, ManualRunView
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.core.ids import RunId, new_token
from warrener.core.json_utils import Json, dump_json
from warrener.core.timezones import SECOND, format_timestamp, parse_datetime
from warrener.core.validation_messages import format_name
from warrener.db.base import Transaction
from warrener.db.rows.schedules import BACKFILL_CLASS, BackfillDesiredState, BackfillRow
from warrener.scheduling.timetables.schedule import EPSILON, Schedule
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import find_self_dependency, load_schedule, render_schedule_params
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener.workflows.templates.filters import TemplateCostBudget
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.deployments import (
    build_backfill_view,
    check_deployment_owner,
    get_deployment,
    get_scheduled_deployment,
    load_deployed_definition,
    request_schedule_refresh,
    validate_scheduled_run,
)

_MAX_LOGICAL_TIMES = 100_000
_MAX_OPEN_BACKFILLS = 10
_QUERY_BATCH_SIZE = 5_000


async def create_backfill(gateway: GatewayContext, name: str, request: BackfillRequest) -> BackfillView:
    """Create a backfill or, for a dry run, report what it would run.

    Raises:
        NotFoundError: If the workflow is not deployed.
        InvalidWorkflowError: If the options, the time range or the workflow's runs are invalid.
        ConflictError: If the backfill needs confirmation, or conflicts with the deployment or other backfills.
    """
    if request.force and request.failed:
        raise InvalidWorkflowError(
            [
                (
                    "`force` and `failed` cannot be combined: `force` runs all logical times, "
                    "and `failed` only the failed ones"
                )
            ]
        )
    deployed, now = (await gateway.read(lambda tx: get_scheduled_deployment(tx, name))).deployed, gateway.clock.now()
    await check_deployment_owner(gateway, deployed)
    schedule = await asyncio.to_thread(load_schedule, deployed.rule or "")
    span = _parse_range(schedule, request, now)
    # A failed run may have a logical time from an earlier version of the schedule.
    recorded = (
        await gateway.read(lambda tx: tx.occurrences.list_times_with_runs(name, *span, _MAX_LOGICAL_TIMES + 1))
        if request.failed
        else ()
    )
    times = await asyncio.to_thread(_list_logical_times, schedule, *span, recorded)
    definition = await gateway.read(lambda tx: load_deployed_definition(tx, deployed))
    await validate_scheduled_run(
        gateway, deployed, definition, times[0], task_class=request.task_class or BACKFILL_CLASS
    )
    row = BackfillRow(
        deployed,
        request.id or new_token(gateway.rng),
        times[0],
        times[-1] + SECOND,
        request.parallel,
        request.newest_first,
        request.force,
        request.task_class,
        len(times),
        request.by,
        now,
        cursor=times[-1] + EPSILON if request.newest_first else times[0] - EPSILON,
        only_failed=request.failed,
    )
    to_run = times if request.force else await _filter_times_to_run(gateway, row, times)
    if request.newest_first and len(to_run) > request.parallel and (reason := find_self_dependency(definition)):
        raise InvalidWorkflowError([f"cannot run the newest logical times first: {reason}"])
    if request.dry_run:
        first = sorted(to_run, reverse=request.newest_first)[:MAX_PAGE_SIZE]
        plan = {"id": "", "state": "planned", "existing": len(times) - len(to_run), "times": first}
        if not request.force and (
            manual := await gateway.read(lambda tx: tx.monitoring.list_manual_successes(deployed))
        ):
            plan["manual_runs"] = await asyncio.to_thread(_match_manual_runs, definition, schedule, first, manual)
        return build_backfill_view(row, {}).model_copy(update=plan)
    if len(to_run) > MAX_UNCONFIRMED_RUNS and not request.confirmed:
        raise ConflictError(
            f"this backfill would start {len(to_run):,} runs; "
            f"set `confirmed` to start more than {MAX_UNCONFIRMED_RUNS:,}"
        )
    return await gateway.write(lambda tx: _insert_backfill(tx, row))


def get_backfill_status(tx: Transaction, backfill: str) -> BackfillView:
    """Return a backfill's progress. Raise `NotFoundError` if it does not exist."""
    row = get_backfill_row(tx, backfill)
    return build_backfill_view(row, tx.occurrences.count_backfill_states(row))


def set_backfill_state(tx: Transaction, backfill: str, desired_state: BackfillDesiredState) -> None:
    """Store the state that a user has requested for a backfill.

    Raises:
        NotFoundError: If the backfill does not exist.
        ConflictError: If the backfill has already finished or been cancelled.
    """
    row = get_backfill_row(tx, backfill)
    if row.desired_state == desired_state == "cancelled":
        return
    if row.finished_at is not None or row.desired_state == "cancelled":
        raise ConflictError(
            f"backfill {row.id} has already ended; create a new backfill for the logical times that have no run"
        )
    tx.schedules.set_backfill_state(backfill, desired_state)
    request_schedule_refresh(tx, get_deployment(tx, row.deployed.schedule))


def get_backfill_row(tx: Transaction, backfill: str) -> BackfillRow:
    """Return a backfill. Raise `NotFoundError` if it does not exist."""
    if (row := tx.schedules.get_backfill(backfill)) is None:
        raise NotFoundError(
            f"there is no backfill '{format_name(backfill)}'; `warrener workflows show WORKFLOW` lists them"
        )
    return row


def _parse_range(schedule: Schedule, request: BackfillRequest, now: datetime) -> tuple[datetime, datetime]:
    """Return the start and end of the requested range, cutting off any part that lies in the future."""
    try:
        begins_at = parse_datetime(request.begins, schedule.zone)
        ends_at = parse_datetime(request.ends, schedule.zone, is_end=True)
    except ValueError as error:
        raise InvalidWorkflowError([str(error)]) from None
    return begins_at, min(ends_at, now)


def _list_logical_times(
    schedule: Schedule, begins_at: datetime, ends_at: datetime, recorded: Sequence[datetime]
) -> list[datetime]:
    """Return the times in a range at which a schedule fires, merged with the times in `recorded`.

    The schedule's own `from` and `until` bounds are ignored.
    """
    scheduled_times = islice(
        schedule.timetable.with_bounds(begins_at, ends_at).iter_times(begins_at - EPSILON), _MAX_LOGICAL_TIMES + 1
    )
    times = sorted({*scheduled_times, *recorded})[: _MAX_LOGICAL_TIMES + 1]
    span = f"from {format_timestamp(begins_at)} to {format_timestamp(ends_at)}"
    if not times:
        raise InvalidWorkflowError([f"the schedule has no past logical times {span}"])
    if len(times) > _MAX_LOGICAL_TIMES:
        message = f"the schedule has more than {_MAX_LOGICAL_TIMES:,} logical times {span}"
        raise InvalidWorkflowError(
            [f"{message}; end this backfill at {format_timestamp(times[-1])}, and start another one from there"]
        )
    return times


async def _filter_times_to_run(gateway: GatewayContext, row: BackfillRow, times: Sequence[datetime]) -> list[datetime]:
    """Return the logical times for which the backfill would currently start a run."""

    def filter_batch(batch: Sequence[datetime], tx: Transaction) -> set[datetime]:
        name = row.deployed.schedule
        return (
            tx.occurrences.filter_failed(name, batch)
            if row.only_failed
            else {*batch} - tx.occurrences.filter_with_runs(name, batch)
        )

    batches = (times[n : n + _QUERY_BATCH_SIZE] for n in range(0, len(times), _QUERY_BATCH_SIZE))
    return [item for batch in batches for item in await gateway.read(partial(filter_batch, batch))]


def _match_manual_runs(
    definition: Json,
    schedule: Schedule,
    times: Sequence[datetime],
    manual: Sequence[tuple[RunId, datetime | None, str]],
) -> list[ManualRunView]:
    """Return, for each logical time that has one, the latest manual run with the parameters of that time.

    If the schedule's parameters do not depend on the time, the run must also have that logical time.
    """
    workflow, budget = WorkflowDefinition.load_stored(dump_json(definition)), TemplateCostBudget()
    params_identify_time = TEMPLATE_OPEN in dump_json(schedule.params)

    def identify(logical_time: datetime | None, params: dict[str, Json]) -> tuple[datetime | None, str]:
        return None if params_identify_time else logical_time, json.dumps(
            workflow.resolve_params(params), sort_keys=True
        )

    runs, matches = {}, []
    for run, logical_time, params in manual:
        with suppress(InvalidWorkflowError, ValueError):  # The run may have used another version's parameters.
            runs[identify(logical_time, json.loads(params))] = run
    for moment in times:
        with suppress(InvalidWorkflowError):  # The scheduler rejects this logical time, and records why.
            if found := runs.get(identify(moment, render_schedule_params(schedule, moment, budget))):
                matches.append(ManualRunView(logical_time=moment, run=found))
    return matches


def _insert_backfill(tx: Transaction, row: BackfillRow) -> BackfillView:
    name = row.deployed.schedule
    tx.schedules.lock(name)
    if (existing := tx.schedules.get_backfill(row.id)) is not None:
        if (existing.deployed.schedule, existing.begins_at) != (name, row.begins_at):
            raise ConflictError(f"another backfill already has the ID {row.id}; choose a different ID")
        return get_backfill_status(tx, row.id)
    if (
        sum(item.desired_state != "cancelled" for item in tx.schedules.list_open_backfills([name]))
        >= _MAX_OPEN_BACKFILLS
    ):
        raise ConflictError(
            f"{row.deployed.workflow} already has {_MAX_OPEN_BACKFILLS} unfinished backfills; "
            "wait for one to finish, or cancel one"
        )
    request_schedule_refresh(tx, get_scheduled_deployment(tx, name))
    tx.schedules.add_backfill(row)
    return build_backfill_view(row, {})
