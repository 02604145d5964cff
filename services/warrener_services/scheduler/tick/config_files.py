"""The targets file and the scheduling file, as they hold for the plans of one tick."""

from __future__ import annotations

from collections.abc import Sequence

import structlog

from warrener.core.errors import InvalidWorkflowError
from warrener.core.kinds import TaskKind
from warrener.core.validation import format_problems
from warrener.db.base import Transaction
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.plan import RunPlan
from warrener.workflow.scheduling_policy import apply_task_classes, load_active_policy
from warrener.workflow.targets_config import (
    TargetsConfig,
    apply_targets,
    load_active_targets,
    validate_sub_workflow_jobs,
)
from warrener_services.scheduler.state.scheduler_state import SchedulerState

log = structlog.get_logger(__name__)


class TickConfigFiles:
    """The files of admins."""

    def __init__(self, state: SchedulerState, tx: Transaction) -> None:
        self._state, self._tx = state, tx
        self._has_targets = False  # whether the book has the present targets file

    def prepare_plan(self, plan: RunPlan, *, late: bool, is_accepted: bool) -> RunPlan:
        """Return a plan with its classes, and as the targets of its jobs take it; raises InvalidWorkflow.

        `late`: only its sections are wanted, and a job with templates that its target does not take fails when it
        begins. Gateways accept runs by the same targets file: it is read in the transaction that takes them up.
        """
        if not late:
            plan = self._apply_classes(plan)
        if all(task.kind is not TaskKind.JOB for task in plan.tasks):
            return plan
        return apply_targets(plan, self._get_targets(is_accepted=is_accepted), defer_errors=late)

    def check_child_jobs(self, definition: WorkflowDefinition) -> Sequence[str]:
        """Return what is wrong with the jobs of the workflows within another one, which are planned later."""
        return (
            format_problems(validate_sub_workflow_jobs(definition, self._get_targets())) if definition.children else ()
        )

    def _apply_classes(self, plan: RunPlan) -> RunPlan:
        """Class a plan by the file of the last look; only the present one may refuse it."""
        try:
            return apply_task_classes(plan, self._state.scheduling.policy)
        except InvalidWorkflowError:
            refresh_scheduling_policy(self._state, self._tx)
            return apply_task_classes(plan, self._state.scheduling.policy)

    def _get_targets(self, *, is_accepted: bool = False) -> TargetsConfig:
        """Return the targets file that holds in this transaction."""
        if not self._has_targets:
            try:
                self._state.targets = load_active_targets(self._tx, self._state.targets)
            except ValueError as error:
                if is_accepted:
                    raise  # the run is left aside until the file can be read
                raise InvalidWorkflowError([str(error)]) from error
            self._has_targets = True
        return self._state.targets.config


def refresh_scheduling_policy(state: SchedulerState, tx: Transaction) -> None:
    """Go by the present scheduling file; if it cannot be read, by the last one."""
    try:
        state.scheduling = load_active_policy(tx, state.scheduling)
    except ValueError as error:
        log.error("going on with an earlier scheduling file", reason=str(error))
        state.scheduling = state.scheduling._replace(version=tx.scheduling.get_version())
    shares = state.scheduling.policy.shares
    if shares is not None:
        state.share_usage.weights, state.share_usage.half_life_s = shares.weights, shares.half_life.total_seconds()
    if (by := "" if shares is None else shares.by) != state.ready_queues.shared_by:
        state.ready_queues.resort(by)
    update_partition_keys(state)


def update_partition_keys(state: SchedulerState) -> None:
    """Give owners and projects lines of their own while they have shares, or dedicated workers."""
    keys = {state.ready_queues.shared_by, *(dedication.partition("=")[0] for dedication in state.fleet.dedications)}
    state.queue_partition_keys = frozenset(keys & {"owner", "project"})
