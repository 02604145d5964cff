"""Row types for runs, workflow definitions and uploads."""

from __future__ import annotations

import hmac
import json
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import lru_cache
from typing import Literal, NamedTuple

from warrener.model.ids import DEFAULT_PROJECT, RunId, RunIdempotencyKey
from warrener.model.run_states import FINAL_RUN_STATES, RerunMode, RunState
from warrener.model.site_location import SiteLocation
from warrener_services.control_plane.db.rows.schedules import RunOrigin, RunOriginType, build_schedule_name


@dataclass(slots=True)
class RunRow:
    """A stored run.

    `workflow` is the workflow's name, and `digest` identifies its definition. `tasks`, `unfinished`, `failed` and
    `cancelled` count the run's tasks.
    """

    id: RunId
    shard: int
    owner: str
    key: str
    workflow: str
    digest: str
    params: str
    priority: int | None
    logical_time: datetime | None
    state: RunState
    accepted_at: datetime
    tasks: int = 0
    unfinished: int = 0
    failed: int = 0
    cancelled: int = 0
    site: str | None = None
    site_directory: str | None = None
    finished_at: datetime | None = None
    project: str = DEFAULT_PROJECT
    paused_at: datetime | None = None
    final_task_count: int | None = None
    """The number of `finally` tasks, which start after all others have ended."""
    on_failure: str | None = None
    """`stop` or `fail_fast`. With `None`, the other tasks continue after a failure."""
    halted: bool | None = None
    """Whether a failure, or a question to its user, has halted the run."""
    outcome: str | None = None
    """`succeeded` or `failed`, if the run's driver has reported a result, or a linked run has left out a task."""
    groups: str | None = None
    """The values of `max_parallel` in the workflow, as JSON. The key is `""` for all tasks, and `m[]` for a map."""
    max_parallel: int | None = None
    """The submission's limit on all tasks, which applies in addition to `groups` and can be changed later."""
    task_class: str | None = None
    """The class of all tasks, if the submission chose one."""
    concurrency: str | None = None
    """The concurrency key, qualified by the project. At most `max_runs` runs with this key run at the same time."""
    max_runs: int | None = None
    when_full: str | None = None
    """The policy that applies when the run's `concurrency` key is full.

    A backfill's run has no policy. It waits, and neither replaces another run nor is replaced.
    """
    notify_ended: bool | None = None
    """Whether `notify_to` is notified when the run ends. The next two fields cover failure and missed deadlines."""
    notify_failed: bool | None = None
    notify_late: bool | None = None
    notify_to: str | None = field(default=None, repr=False)
    """The recipients in the workflow's `notify`, as a JSON list. The URL of a webhook must not be shown."""
    blocked: bool | None = None
    """True while the run waits for its start time or for admission, false once admitted, and `None` if undecided."""
    origin_type: RunOriginType | None = None
    origin_id: str | None = None
    deadline_base_at: datetime | None = None
    """The time from which deadlines and start timeouts count, if that is not the time of acceptance.

    It is the logical time or `not_before`.
    """
    not_before: datetime | None = None
    """The time until which the run is blocked. This field and `expires_at` are cleared once their time has passed."""
    expires_at: datetime | None = None
    cancelled_by_operator: bool | None = None
    """Whether an operator has cancelled the run. Cleared when the run ends.

    If so, an operator's next cancellation also stops `finally` tasks.
    """
    has_files: bool | None = None
    """Whether any of its tasks has written files."""
    hidden_tasks: int | None = None
    """How many of `tasks` are helpers that users do not see, or have `TaskFlag.UNCOUNTED`."""
    origin_max: int | None = None
    """The maximum number of active runs of this run's trigger. A schedule uses its current `overlap`."""
    waits_for: Literal["origin"] | None = None
    """The next admission check that the run must pass, if one comes before the check of its `concurrency` key."""
    queue_priority: int | None = None
    """The run's priority among the runs that wait for admission."""
    force: bool | None = None
    """Whether the run's tasks run even if their results are cached."""
    check_inputs: bool | None = None
    """Whether the run's jobs are traced, and fail if they use undeclared files. This implies `force`."""
    trigger_chain: str | None = None
    """If a data set or an event has started the run: the triggered workflows that led to it and its own, by spaces."""
    target: str | None = None
    """The name of the target for the jobs that do not name one. `None` stands for `local`."""
    submitted_by: str | None = None
    """The administrator or the service account that submitted the run on behalf of its owner."""
    continues: RunId | None = None
    """For a linked run, the earlier run that it continues. These links form a chain."""
    first_run: RunId | None = None
    """For a linked run, the first run of its chain. `first_accepted_at` is when that was accepted."""
    first_accepted_at: datetime | None = None
    latest_run: RunId | None = None
    """For a run that has been continued, the latest run of its chain. Only gateways write it."""
    rerun_mode: RerunMode | None = None
    """For a linked run, what it does with the tasks in `selected_tasks`, which is a JSON list of names."""
    selected_tasks: str | None = None
    skip_output: str | None = None
    """If the skipped task is to count as succeeded, its output as JSON."""
    env_id: str | None = None
    """The random ID under which a local server keeps the environment variables of the run's command."""
    waits_for_env: bool | None = None
    """Whether a local server has paused the run because those variables were lost in a restart."""
    is_backfill: bool | None = None
    """Whether a backfill has submitted the run. Such a run reads its workflow's state, but never saves it."""
    copied_bytes: int | None = None
    """How much is copied into the private directories of the jobs that have missed the cache so far."""
    is_application: bool | None = None
    """Whether a user has started the run as an application. Its cached results are then only for its owner."""
    results_url: str | None = None
    """The page of a portal to which the run's email links, with `{run}` in place of the run's ID."""
    repeats_work: bool | None = None
    """For a linked run, whether a person has chosen to repeat the chain's uncached work, or else to keep it."""
    used_variables: str | None = None
    """The variables of the run's command that its tasks use, as a JSON object with a short checksum of each value."""
    lacks_script_files: bool | None = None
    """Whether it is from before version 0.4, so that the recorded inputs of its jobs lack what their scripts name."""
    has_narrow_inputs: bool | None = None
    """Whether it is from before version 0.5, which finds more of what the code of a job names."""
    has_old_names: bool | None = None
    """Whether its chain is from before version 0.5, which names more items by their values. It keeps its names."""
    requests_gpus: bool | None = None
    """Whether any task of its workflow has `gpus` among its resources."""
    revised: bool = field(default=False, init=False)
    """Whether the run's definition, parameters, priority or limits have changed since the row was read."""

    @property
    def run_key(self) -> RunIdempotencyKey:
        """The run's idempotency key, qualified by its owner and project."""
        return RunIdempotencyKey(self.owner, self.key, self.project)

    @property
    def location(self) -> SiteLocation | None:
        """The location to which the run is pinned, which is stored in `site` and `site_directory`."""
        return None if self.site is None else SiteLocation(str(self.site), str(self.site_directory or ""))

    @location.setter
    def location(self, location: SiteLocation | None) -> None:
        self.site, self.site_directory = location or (None, None)

    @property
    def task_count(self) -> int:
        """The number of tasks that users see."""
        return self.tasks - (self.hidden_tasks or 0)

    @property
    def recipients(self) -> list[str]:
        """The recipients in the workflow's `notify`."""
        return [] if self.notify_to is None else [*dict.fromkeys(json.loads(self.notify_to))]

    @property
    def notifies_end(self) -> bool:
        """Whether the `recipients` want to be told that the run has ended in its present state."""
        return bool(self.notify_ended or (self.notify_failed and self.state == RunState.FAILED))

    @property
    def group_limits(self) -> dict[str, int]:
        """The maximum number of active tasks, by group. The group "" is the whole run, and has its `max_parallel`."""
        limits: dict[str, int] = {} if self.groups is None else json.loads(self.groups)
        if self.max_parallel is not None:
            limits[""] = min(self.max_parallel, limits.get("", self.max_parallel))
        return limits

    @property
    def origin(self) -> RunOrigin | None:
        """The schedule or trigger whose limit on active runs applies to this run."""
        return None if self.origin_type is None else RunOrigin(self.origin_type, self.origin_id)

    @origin.setter
    def origin(self, origin: RunOrigin | None) -> None:
        self.origin_type, self.origin_id = origin or (None, None)

    @property
    def origin_schedule(self) -> str:
        """The deployed workflow whose schedule or trigger started this run."""
        return build_schedule_name(self.project, self.workflow)

    @property
    def chain_id(self) -> RunId:
        """The ID of the first run of the chain. It is `run.id` in templates, and ranks the published results."""
        return self.first_run or self.id

    @property
    def nominal_time(self) -> datetime:
        """The time that the run is about: its logical time, or else when the first run of its chain was accepted."""
        return self.logical_time or self.first_accepted_at or self.accepted_at

    @property
    def selected_names(self) -> frozenset[str]:
        """The names in `selected_tasks`."""
        return _parse_names(self.selected_tasks or "[]")

    @property
    def is_finished(self) -> bool:
        return self.state in FINAL_RUN_STATES


@lru_cache(maxsize=32)  # Every task of a linked run looks for its name.
def _parse_names(text: str) -> frozenset[str]:
    return frozenset(json.loads(text))


@dataclass(frozen=True, slots=True)
class WorkflowDefinitionRow:
    """A stored workflow definition, as JSON text that is identified by its digest."""

    digest: str
    definition: str
    package: str | None = None
    """The digest of the manifest of the workflow's uploaded files."""
    plan: str | None = None
    """The result of parsing the definition. See `warrener.workflows.planning.stored_plan`."""
    is_selection: bool = False
    """Whether it is only the part of a workflow that some requested files need."""


@dataclass(frozen=True, slots=True)
class UploadRow:
    """The manifest of an upload whose contents the project has, so that its workflows can refer to it."""

    project: str
    digest: str
    key: str = field(repr=False)
    """Signs the links with which workers use the gateway's store. Only services with database access know it."""
    used_at: datetime
    """When a client has last uploaded it."""

    def sign(self, until_s: int, run: str = "") -> str:
        """Return a signature that lets a worker use the project's store at the gateway until the Unix time `until_s`.

        With `run`, it allows downloading the parameters and the outputs of that run instead.
        """
        return hmac.new(
            self.key.encode(), f"{self.digest} {until_s}{run and f' {run}'}".encode(), "sha256"
        ).hexdigest()[:32]


@dataclass(frozen=True, slots=True)
class SentContentRow:
    """A content that a user has uploaded who may not read the project's other files."""

    project: str
    sender: str
    digest: str
    at: datetime


class RunTagOrNoteRow(NamedTuple):
    """The note of a run if `n` is 0, and otherwise one of its tags."""

    run: RunId
    n: int
    text: str


def build_annotations(run: RunId, tags: Iterable[str], note: str) -> list[RunTagOrNoteRow]:
    """Return the rows for a run's note and tags, without duplicate tags."""
    notes = [RunTagOrNoteRow(run, 0, note)] if note else []
    return notes + [RunTagOrNoteRow(run, n, tag) for n, tag in enumerate(dict.fromkeys(tags), start=1)]


class RunExclusionFilter(NamedTuple):
    """The owners and workflow names whose rows a query skips."""

    owners: Sequence[str] = ()
    workflows: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class RunFilter:
    """Criteria for listing runs, newest first.

    Attributes:
        before: Selects only the runs that follow this run ID, or this cursor from an earlier search.
        since: Selects unfinished runs, and those that ended at or after this time. Only a search applies it.
        until: Selects runs that ended before this time. Only a search applies it.
        tags: Tags that a run must all have.
        params: Names and values of parameters that a run must have been given, as a user would type them.
        outputs: Names and values that must appear in the output of one of the run's tasks.
        with_continued: Whether to include the runs that a linked run continues. Otherwise a chain is listed once.
    """

    states: Collection[str] = ()
    owner: str | None = None
    workflow: str | None = None
    before: str | None = None
    limit: int = 50
    tags: Sequence[str] = ()
    params: Sequence[tuple[str, str]] = ()
    outputs: Sequence[tuple[str, str]] = ()
    since: datetime | None = None
    until: datetime | None = None
    with_continued: bool = False

    @property
    def is_by_end_time(self) -> bool:
        """Whether a search sorts the runs by their end instead of their creation.

        It does so if there is a time range, and if the states exclude `succeeded`, because of the indexes on them.
        """
        return bool(self.since or self.until or (self.states and RunState.SUCCEEDED not in self.states))

    @property
    def has_conditions(self) -> bool:
        """Whether the filter can exclude a run, other than by the page that it selects."""
        has_name = any(name is not None for name in (self.owner, self.workflow))
        return has_name or any((self.states, self.tags, self.params, self.outputs, self.since, self.until))


class RunCompletionRow(NamedTuple):
    """What the gateway needs to know about a run whose result a client is waiting for.

    Attributes:
        id: The ID of the run.
        final_state: The state in which the run has ended, or `None` if it is unfinished.
        output_chars: The total length of the outputs of its tasks, or `None` unless the run has succeeded.
    """

    id: RunId
    final_state: str | None
    output_chars: int | None
