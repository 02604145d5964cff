"""Applies the targets file and the scheduling policy file to the plans that one tick creates."""

from __future__ import annotations

from warrener.core.errors import InvalidWorkflowError
from warrener.model.task_kinds import TaskKind
from warrener.workflows.planning.plan import RunPlan
from warrener.workflows.targets_config import TargetsConfig
from warrener_services.control_plane.configuration.active_policy import apply_task_classes, limit_priorities
from warrener_services.control_plane.configuration.active_targets import load_active_targets
from warrener_services.control_plane.configuration.target_plans import apply_targets
from warrener_services.control_plane.db.base import Transaction
from warrener_services.scheduler.state.scheduler_state import SchedulerState


class TickConfigFiles:
    """Gives a tick access to the administrators' targets file and scheduling policy file."""

    def __init__(self, state: SchedulerState, tx: Transaction) -> None:
        self._state = state
        self._tx = tx
        self._has_targets = False  # Whether the current targets file has been loaded in this tick.
        self._max_priorities: dict[tuple[str, str], int] = {}

    def get_user_max_priority(self, user: str, project: str) -> int:
        """Return the highest priority that a user or an owner may choose in a project."""
        if (user, project) not in self._max_priorities:
            self._max_priorities[user, project] = self._state.scheduling.get_user_max_priority(self._tx, user, project)
        return self._max_priorities[user, project]

    def prepare_plan(self, plan: RunPlan) -> RunPlan:
        """Return a plan with the task classes and the settings of its job targets applied.

        The targets file is read in the current transaction. Gateways validate runs against the same file.

        Raises:
            InvalidWorkflowError: If a task does not fit its class or its target, or the file is unreadable.
        """
        maximum = self.get_user_max_priority(plan.run.owner, plan.run.project)
        plan = limit_priorities(self._apply_classes(plan), maximum)
        if all(task.kind is not TaskKind.JOB for task in plan.tasks):
            return plan
        return apply_targets(plan, self._get_targets())

    def _apply_classes(self, plan: RunPlan) -> RunPlan:
        """Apply the task classes from the cached policy. If that fails, reload the policy before rejecting the plan."""
        try:
            return apply_task_classes(plan, self._state.scheduling.policy)
        except InvalidWorkflowError:
            self._state.refresh_policy(self._tx)
            return apply_task_classes(plan, self._state.scheduling.policy)

    def _get_targets(self) -> TargetsConfig:
        """Return the targets file as of this transaction."""
        if not self._has_targets:
            try:
                self._state.targets = load_active_targets(self._tx, self._state.targets)
            except ValueError as error:
                raise InvalidWorkflowError([str(error)]) from error
            self._has_targets = True
        return self._state.targets.config
