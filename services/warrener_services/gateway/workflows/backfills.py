"""Submit the runs of a deployed workflow for past logical times.

A backfill has no state of its own. It is one submission of ordinary runs with a common tag, whose `concurrency` key
makes them start oldest first and a few at a time. The schedule's history records each run, so a repeated request finds
nothing left to submit.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from itertools import islice

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.schedules import MAX_UNCONFIRMED_RUNS, BackfillRequest, BackfillResponse, ManualRunView
from warrener.core.cpu_limit import MAX_LONG_STEP_S, CpuTimeLimit, get_thread_cpu_s
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import format_timestamp, parse_datetime
from warrener.model.ids import RunId, RunIdempotencyKey, choose_shard, new_run_id, new_token
from warrener.scheduling.timetables.schedule import EPSILON, Schedule
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.schedule import load_schedule, render_schedule_params, try_load_schedule
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow, build_annotations
from warrener_services.control_plane.db.rows.schedules import (
    ScheduleOccurrenceState,
    WorkflowDeploymentRow,
    new_occurrence,
)
from warrener_services.control_plane.events.topics import compute_short_digest
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.runs.submission_admission import (
    DEPLOY_AGAIN,
    admit_submission,
    enforce_policies,
    validate_submission,
)
from warrener_services.gateway.submissions.validation import ValidatedSubmission
from warrener_services.gateway.workflows.deployments import (
    check_deployment_owner,
    get_scheduled_deployment,
    load_deployed_definition,
)

_PRIORITY = 2
"""The priority of the runs unless the request names a class. It is low, so that scheduled runs go first."""
_MAX_LOGICAL_TIMES = 10_000
_MAX_VERSIONS = 100


async def submit_backfill(gateway: GatewayContext, name: str, request: BackfillRequest) -> BackfillResponse:
    """Submit the runs of a backfill in one transaction or, for a dry run, report what would be submitted.

    Raises:
        NotFoundError: If the workflow is not deployed.
        InvalidWorkflowError: If the options, the time range or the workflow's runs are invalid.
        ConflictError: If the backfill needs confirmation, or the deployment has no schedule or no valid owner.
        OverloadedError: If a quota of unfinished runs or the backlog is full.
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
    deployed = (await gateway.read(lambda tx: get_scheduled_deployment(tx, name))).deployed
    await check_deployment_owner(gateway, deployed)
    schedule = await asyncio.to_thread(load_schedule, deployed.rule or "")
    span = _parse_range(schedule, request, gateway.clock.now())
    recorded: Sequence[datetime] = ()
    if request.failed:  # A failed run may have a logical time from an earlier version of the schedule.
        recorded = await gateway.read(
            lambda tx: tx.occurrences.list_times_with_runs(name, *span, _MAX_LOGICAL_TIMES + 1)
        )
    all_times = await asyncio.to_thread(_list_logical_times, schedule, *span, recorded)
    tag = _build_tag(name, request)
    unfinished = await gateway.read(lambda tx: tx.runs.list_unfinished_with_tag(deployed.project, tag))
    if request.force:  # While its runs are unfinished, the same request only continues them.
        times = [] if unfinished else all_times
    else:
        times = await gateway.read(lambda tx: _filter_times_to_run(tx, name, all_times, only_failed=request.failed))
    failed = await gateway.read(lambda tx: tx.occurrences.filter_failed(name, all_times))
    response = partial(
        BackfillResponse,
        workflow=deployed.workflow,
        version=deployed.version,
        deployed_at=deployed.at,
        zone=schedule.zone.key,
        tag=tag,
        total=len(all_times),
        new=len(times),
        left_failed=len(failed.difference(times)),
        times=times[:MAX_PAGE_SIZE],
        runs=unfinished,
    )
    if not times:
        return response()
    if len(times) > MAX_UNCONFIRMED_RUNS and not (request.confirmed or request.dry_run):
        raise ConflictError(
            f"this backfill would start {len(times):,} runs; "
            f"set `confirmed` to start more than {MAX_UNCONFIRMED_RUNS:,}"
        )
    definition = await gateway.read(lambda tx: load_deployed_definition(tx, deployed))
    submission = await _validate_runs(gateway, deployed, definition, times, request)
    _limit_concurrency(gateway, submission.rows, tag, request.parallel)
    if request.dry_run:
        await enforce_policies(gateway, submission)
        if request.force:
            return response()
        manual = await gateway.read(lambda tx: tx.monitoring.list_manual_successes(deployed))
        repeated = await asyncio.to_thread(_match_manual_runs, definition, schedule, times[:MAX_PAGE_SIZE], manual)
        return response(manual_runs=repeated)
    occurrences = []
    annotations = []
    for logical_time, run in zip(times, submission.rows, strict=True):
        occurrence = new_occurrence(
            deployed, logical_time, schedule.zone, gateway.clock.now(), origin_type="backfill", origin=run.id
        )
        occurrences.append(
            occurrence._replace(state=ScheduleOccurrenceState.STARTED, run=run.id, triggered_by=request.by)
        )
        annotations += build_annotations(run.id, [tag], "")
    await gateway.write(lambda tx: tx.schedules.mark_backfilled(name, times[-1]))
    submission = replace(submission, occurrences=occurrences, annotations=annotations)
    submitted = await admit_submission(gateway, submission, upload_advice=DEPLOY_AGAIN)
    new = [run.id for run in submitted.runs if run.new]
    return response(new=len(new), runs=[*unfinished, *new])


def _build_tag(name: str, request: BackfillRequest) -> str:
    """Return the tag of a backfill's runs, which is the same whenever the request is repeated."""
    digest = compute_short_digest(dump_json([name, request.begins, request.ends, request.force]))
    return f"backfill-{digest[:10]}"


async def _validate_runs(
    gateway: GatewayContext,
    deployed: WorkflowDeploymentRow,
    definition: Json,
    times: Sequence[datetime],
    request: BackfillRequest,
) -> ValidatedSubmission:
    """Validate a run for each logical time, and return them as one submission."""
    schedules = [load_schedule(deployed.rule or "")]
    if request.failed:
        versions = await gateway.read(lambda tx: tx.schedules.list_versions(deployed.schedule, _MAX_VERSIONS))
        schedules += await asyncio.to_thread(_load_earlier_timetables, schedules[0], versions)
    # A time that has had a run before needs a key that differs from that run's.
    is_repetition = request.force or request.failed
    key_suffix = f"/{request.key or new_token(gateway.rng)}"[:32] if is_repetition else ""

    def build_body(page: Sequence[datetime]) -> bytes:
        with CpuTimeLimit(gateway.cpu_clock, MAX_LONG_STEP_S):
            runs = [
                {
                    "key": f"backfill {deployed.workflow}@{format_timestamp(logical_time)}{key_suffix}",
                    "logical_time": logical_time.isoformat(),
                    "params": _render_params(schedules, logical_time),
                    "task_class": request.task_class,
                    "priority": None if request.task_class else _PRIORITY,
                }
                for logical_time in page
            ]
        return json.dumps({"workflow": definition, "owner": deployed.owner, "runs": runs}).encode()

    parts = []
    for first in range(0, len(times), MAX_PAGE_SIZE):
        body = await asyncio.to_thread(build_body, times[first : first + MAX_PAGE_SIZE])
        parts.append(await validate_submission(gateway, deployed.project, body, has_stored_owner=True, new_params=()))
    rows = [run for part in parts for run in part.rows]
    for run in rows:
        run.is_backfill = True
    return replace(parts[0], rows=rows, violations=[violation for part in parts for violation in part.violations])


def _load_earlier_timetables(schedule: Schedule, versions: Sequence[WorkflowDeploymentRow]) -> list[Schedule]:
    """Return copies of a schedule with the timetables of its earlier versions."""
    rules = dict.fromkeys(version.rule for version in versions)
    earlier = filter(None, map(try_load_schedule, rules))
    return [replace(schedule, timetable=other.timetable, zone=other.zone) for other in earlier]


def _render_params(schedules: Sequence[Schedule], logical_time: datetime) -> dict[str, Json]:
    """Return a run's parameters. `previous` and `next` come from the first timetable that has its logical time."""
    with_time = (
        schedule
        for schedule in schedules
        if schedule.timetable.with_bounds().seek(logical_time - EPSILON) == logical_time
    )
    return render_schedule_params(next(with_time, schedules[0]), logical_time)


def _limit_concurrency(gateway: GatewayContext, runs: Sequence[RunRow], tag: str, parallel: int) -> None:
    """Make runs start in the given order, and at most `parallel` at once.

    A run has only one concurrency key. If its workflow has one, that key stays, with a lower maximum. Otherwise the tag
    becomes the key.

    Raises:
        InvalidWorkflowError: If the runs have several keys, which together allow more than `parallel` runs.
    """
    runs_by_key = Counter(run.concurrency for run in runs)
    allowed = sum(min(count, runs[0].max_runs or 1) for count in runs_by_key.values())
    if len(runs_by_key) > 1 and allowed > parallel:
        message = (
            f"concurrency.key: it differs between these logical times, so {allowed:,} of their runs could be active "
            f"at once; allow that with --parallel {allowed}, choose a shorter range, or use a constant key"
        )
        raise InvalidWorkflowError([message])
    now = gateway.clock.now()
    for n, run in enumerate(runs):
        if run.concurrency is None:
            run.concurrency = f"{run.project}/{tag}"
            run.shard = choose_shard(RunIdempotencyKey("", tag, run.project), gateway.get_shard_count())
        run.max_runs = min(parallel, run.max_runs or parallel)
        run.when_full = None
        run.accepted_at = now + timedelta(microseconds=n)
        # The ID contains the shard. Lists are sorted by its time, which counts only milliseconds.
        run.id = new_run_id(now - timedelta(milliseconds=len(runs) - 1 - n), run.shard, gateway.rng)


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


def _filter_times_to_run(tx: Transaction, name: str, times: Sequence[datetime], *, only_failed: bool) -> list[datetime]:
    """Return the logical times that have no run or, with `only_failed`, whose latest run has not succeeded."""
    if only_failed:
        return sorted(tx.occurrences.filter_failed(name, times))
    return sorted({*times} - tx.occurrences.filter_with_runs(name, times))


def _match_manual_runs(
    definition: Json,
    schedule: Schedule,
    times: Sequence[datetime],
    manual: Sequence[tuple[RunId, datetime | None, str]],
) -> list[ManualRunView]:
    """Return, for each logical time that has one, the latest manual run with the parameters of that time.

    If the schedule's parameters do not depend on the time, the run must also have that logical time.
    """
    workflow = WorkflowDefinition.load_stored(dump_json(definition))
    params_identify_time = TEMPLATE_OPEN in dump_json(schedule.params)

    def identify(logical_time: datetime | None, params: dict[str, Json]) -> tuple[datetime | None, str]:
        return None if params_identify_time else logical_time, json.dumps(
            workflow.resolve_params(params), sort_keys=True
        )

    runs = {}
    matches = []
    for run, logical_time, params in manual:
        with suppress(InvalidWorkflowError, ValueError):  # The run may have used another version's parameters.
            runs[identify(logical_time, json.loads(params))] = run
    with CpuTimeLimit(get_thread_cpu_s, MAX_LONG_STEP_S):
        for moment in times:
            with suppress(InvalidWorkflowError):
                if found := runs.get(identify(moment, render_schedule_params(schedule, moment))):
                    matches.append(ManualRunView(logical_time=moment, run=found))
    return matches
