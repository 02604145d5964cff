"""The rules that turn a submission into a run. Every way of submitting runs shares them.

A run is accepted when its row is committed. The scheduler that leads its shard then expands it into tasks.

This module also implements admission control, which rejects new runs that exceed their
`concurrency` limit.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from random import Random
from typing import TYPE_CHECKING

from warrener.core.cpu_limit import MAX_STEP_S, CpuClock, CpuTimeLimit
from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import format_name
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import DEFAULT_PROJECT, RUN_ID_RESOLUTION, RunIdempotencyKey, choose_shard, new_run_id
from warrener.model.run_states import RunState
from warrener.model.users import OWNER_SEPARATOR, Role
from warrener.workflows.param_values import ValueReader
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, RunPlan
from warrener.workflows.spec.notify import get_notify_spec
from warrener.workflows.spec.task_kinds import LAUNCH_FIELD
from warrener_services.control_plane.db.rows.runs import RunRow, WorkflowDefinitionRow
from warrener_services.control_plane.db.rows.users import ProjectMemberRow

if TYPE_CHECKING:
    from warrener_services.control_plane.db.base import Transaction


@contextmanager
def defer_if_slow(clock: CpuClock, limit_s: float = MAX_STEP_S) -> Iterator[None]:
    """Leave a block without an error if the planning in it reaches a CPU limit.

    A slow plan does not make a run invalid. The planning subprocess repeats it, and fails the run if it finds problems.
    """
    with CpuTimeLimit(clock, limit_s) as limit:
        try:
            yield
        except InvalidWorkflowError:
            if not limit.exceeded:
                raise


class SubmissionPlanner:
    """Creates and plans the runs of one submission."""

    def __init__(
        self, definition: WorkflowDefinition, sequence_start: int = 0, first_call_at: datetime | None = None
    ) -> None:
        """Create a planner.

        Args:
            definition: The workflow.
            sequence_start: The number of runs already accepted with the same timestamp.
            first_call_at: The earliest time for the ID of a single call, so that it follows those accepted before.
        """
        self._definition = definition
        self._first_call_at = first_call_at
        self._sequence = itertools.count(sequence_start)

    def create_run(
        self,
        owner: str,
        request: RunSubmission,
        *,
        now: datetime,
        shards: int,
        rng: Random,
        project: str,
        shard: int | None = None,
    ) -> RunRow:
        """Build the row for the next run. Raise `InvalidWorkflowError` if its concurrency key or times are invalid."""
        if request.expires and request.not_before and request.expires <= request.not_before:
            raise InvalidWorkflowError(
                ["expires: the run would expire before it is allowed to start; choose a later time"]
            )
        key = None
        if self._definition.concurrency is not None:
            run_context = RunAttributes("", owner, request.logical_time)
            key = self._definition.get_concurrency_key(request.params, run_context)
            # Distinct timestamps make runs with the same key start in submission order.
            now += timedelta(microseconds=next(self._sequence))
        id_time = now
        # Ready tasks of the same age start in the order of the IDs.
        if key is None and self._definition.is_single_call:
            id_time = max(now, self._first_call_at or now) + next(self._sequence) * RUN_ID_RESOLUTION
        return build_run_row(
            owner, self._definition, request, now=now, shards=shards, rng=rng, project=project, key=key, shard=shard,
            id_time=id_time,
        )  # fmt: skip

    def read_params(
        self,
        params: Mapping[str, Json],
        new_names: Collection[str] | None = None,
        earlier: Mapping[str, Json] | None = None,
    ) -> dict[str, Json]:
        """Return the parameters of a submission with their types, or raise `InvalidWorkflowError`.

        `new_names` has those that have not been accepted before, unless those are all. `earlier` has the values of
        the run that these change. The arguments of a Python workflow keep their types, as in any call.
        """
        new = {name: value for name, value in params.items() if new_names is None or name in new_names}
        if not new or any(task.policy.is_workflow_function for task in self._definition.task_templates):
            return {**params}
        return {**params, **ValueReader(self._definition.params).read_json(new, earlier)}

    def plan(self, run: RunRow, params: Mapping[str, Json]) -> RunPlan:
        """Plan a run. Raise `InvalidWorkflowError` if it is invalid."""
        return self._definition.plan(params, run=get_run_context(run))


def build_run_row(
    owner: str,
    definition: WorkflowDefinition,
    request: RunSubmission,
    *,
    now: datetime,
    shards: int,
    rng: Random,
    project: str = DEFAULT_PROJECT,
    key: str | None = None,
    shard: int | None = None,
    id_time: datetime | None = None,
) -> RunRow:
    """Build the database row for a new run whose tasks have not been created yet. `key` is its concurrency key.

    All runs with the same concurrency key are assigned to the same shard, so that a single scheduler decides which of
    them may run. Any other run is assigned to `shard`, which by default follows from its idempotency key.
    """
    concurrency = definition.concurrency
    if key is not None:
        shard = choose_shard(RunIdempotencyKey("", key, project), shards)
    elif shard is None:
        shard = choose_shard(RunIdempotencyKey(owner, request.key, project), shards)
    not_before = request.not_before if request.not_before and request.not_before > now else None
    notify = get_notify_spec(definition.definition)
    notify_on = () if notify is None else notify.on
    return RunRow(
        id=new_run_id(id_time or now, shard, rng),
        shard=shard,
        owner=owner,
        key=request.key,
        workflow=definition.name,
        digest=definition.digest,
        params=dump_json(request.params) if request.params else "{}",
        priority=request.priority,
        logical_time=request.logical_time,
        state=RunState.ACCEPTED,
        accepted_at=now,
        project=project,
        final_task_count=definition.finally_count,
        on_failure=definition.on_failure,
        groups=dump_json(definition.groups) if definition.groups else None,
        max_parallel=request.max_parallel,
        task_class=request.task_class,
        concurrency=key and f"{project}/{key}",
        max_runs=None if concurrency is None else concurrency.max,
        when_full=None if concurrency is None else concurrency.when_full,
        notify_ended="ended" in notify_on,
        notify_failed="failed" in notify_on,
        notify_late="late" in notify_on,
        notify_to=None if notify is None else dump_json(notify.to),
        blocked=True if not_before else None,
        deadline_base_at=not_before,
        not_before=not_before,
        expires_at=request.expires,
        force=request.force or request.check_inputs or None,
        check_inputs=request.check_inputs or None,
        requests_gpus=definition.requests_gpus or None,
        is_application=LAUNCH_FIELD in definition.definition or None,
    )


def get_run_context(run: RunRow) -> RunAttributes:
    """Return the attributes of a run that planning and templates need."""
    return RunAttributes(
        run.chain_id,
        run.owner,
        run.logical_time,
        run.priority,
        run.task_class,
        run.project,
        run.max_parallel is not None,
        run.target,
        bool(run.has_old_names),
    )


def build_definition_row(definition: WorkflowDefinition) -> WorkflowDefinitionRow:
    """Return the database row for a definition and its plan."""
    code = definition.definition.get("code")
    package_digest = code["digest"] if code else None
    return WorkflowDefinitionRow(
        definition.digest,
        definition.text,
        package_digest,
        definition.stored_plan,
        "selection" in definition.definition,
    )


def get_owner_rejection(
    tx: Transaction, owner: str, project: str, *, without: ProjectMemberRow | None = None
) -> str | None:
    """Return an error message if the owner of a deployment may not have new runs in a project, or else None.

    An owner who is not a user was chosen by an administrator, and is accepted. Expired OIDC groups still count, because
    a schedule must not depend on a daily login. With `without`, the answer is that after this member's removal.
    """
    if (user := tx.users.get(owner.partition(OWNER_SEPARATOR)[0])) is None:
        return None
    role = tx.projects.get_roles(user, None, without=without).get(project, Role.VIEWER)
    if user.is_disabled:
        problem = "is disabled"
    elif user.is_admin or role.includes(Role.SUBMITTER):
        return None
    else:
        problem = f"may not submit runs to the project {project}"
    return f"the owner {user.name} {problem}; choose another owner with `warrener deploy FILE --owner NAME`"


def get_concurrency_rejection(tx: Transaction, run: RunRow, pending_count: int) -> str | None:
    """Return an error message if a run has `when_full: reject` and too many runs with its concurrency key exist.

    Return None if the run may be accepted.

    `pending_count` is the number of runs with the same key that are being accepted ahead of this run.
    """
    if run.concurrency is None or run.when_full != "reject":
        return None
    with_key = tx.runs.list_by_concurrency_key(run.concurrency, run.max_runs or 1)
    # The runs of a backfill also wait for its own limit, so the key may have room although they are waiting.
    others = [other for other in with_key if other.blocked is False or not other.is_backfill]
    is_full = len(others) + pending_count >= (run.max_runs or 1)
    return f"concurrency: {format_concurrency_full(run, others)}" if is_full else None


def format_concurrency_full(run: RunRow, others: Sequence[RunRow]) -> str:
    """Return the message that a run's concurrency key has reached its limit."""
    key = format_name((run.concurrency or "").partition("/")[2])
    max_runs = run.max_runs or 1
    holders = ", ".join(other.id for other in others[:3]) or "runs of this submission"
    return f"the key '{key}' allows {max_runs} concurrent run{'s' * (max_runs > 1)}, and is held by {holders}"
