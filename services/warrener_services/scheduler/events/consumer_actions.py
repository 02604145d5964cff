"""Parses journal entries for a consumer, and applies the consumer's action to them.

An action starts a run, announces a partition, signals waiting tasks, or ends an external job. Parsing has no side
effects, except that it calls the event filters of external adapters.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property, partial
from itertools import islice
from random import Random
from typing import NamedTuple

from pydantic_core import from_json

from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError
from warrener.external.base import DatasetVersionAnnounced, ExternalJobAdapter, ExternalJobEnded
from warrener.external.registry import call_with_timeout, get_adapter, wrap_plugin_errors
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.timezones import get_timezone, parse_datetime
from warrener.formats.validation_messages import (
    ValidationProblem,
    find_non_json,
    format_problems,
)
from warrener.messages.submissions import RunSubmission
from warrener.model.dataset_partitions import matches_partition
from warrener.model.event_outcomes import EventDeliveryOutcome
from warrener.model.ids import RunId, new_token
from warrener.model.run_states import RunState
from warrener.model.users import OWNER_SEPARATOR
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.spec.secrets import validate_secret_params
from warrener.workflows.templates.compiler import compile_expression, compile_template, evaluate_condition, render_value
from warrener.workflows.templates.filters import TemplateOutputBudget
from warrener_services.control_plane.configuration.active_policy import ActiveSchedulingPolicy, load_active_policy
from warrener_services.control_plane.configuration.active_targets import (
    NO_ACTIVE_TARGETS,
    ActiveTargetsConfig,
    load_active_targets,
)
from warrener_services.control_plane.configuration.quotas import RunQuotaTracker
from warrener_services.control_plane.db.rows.events import DatasetReadRow, EventConsumerRow, EventJournalEntryRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import RunOrigin, WorkflowDeploymentRow, build_schedule_name
from warrener_services.control_plane.events.datasets import DatasetAnnouncement, announce
from warrener_services.control_plane.events.journal import EventJournal, publish_event
from warrener_services.control_plane.events.topics import format_topic, get_display_name
from warrener_services.control_plane.runs.run_admission import SubmissionPlanner, defer_if_slow, get_owner_rejection
from warrener_services.scheduler.events.data_templates import render_announcement, render_line, wrap_template_errors


class ParsedEventJournalEntry(NamedTuple):
    """A journal entry as one consumer sees it.

    Attributes:
        entry: The journal entry.
        context: The variables for the consumer's expressions.
        patterns: The indexes of the trigger's data set patterns that the entry matches.
        key: The entry's key, for deduplication and for matching announcements of different data sets.
        outcome: The final outcome if the entry is not processed further, and otherwise None.
        detail: An explanation of the outcome.
        root: The run whose job has sent the event, if any. An announcement has it in its version instead.
    """

    entry: EventJournalEntryRow
    context: Mapping[str, Json]
    patterns: frozenset[int] = frozenset()
    key: str | None = None
    outcome: EventDeliveryOutcome | None = None
    detail: str = ""
    root: RunId | None = None

    @property
    def version(self) -> int | None:
        """The offset of the data set version that the entry announces, or None if the entry is not an announcement."""
        return self.context["announcement"]["offset"] if "announcement" in self.context else None


def parse_entry(
    journal: EventJournal, rule: Mapping[str, Json], entry: EventJournalEntryRow
) -> ParsedEventJournalEntry | None:
    """Parse an entry according to a consumer's rule. Return None if the entry is irrelevant to the trigger."""
    body = json.loads(entry.body)
    budget = TemplateOutputBudget()
    found = ParsedEventJournalEntry(entry, {}, root=body.get("root"))
    if "datasets" in rule:
        value = body["value"]
        path = "/".join([value["dataset"], *value["segments"]])
        patterns = frozenset(n for n, pattern in enumerate(rule["datasets"]) if matches_partition(pattern, path))
        if not patterns:
            return None
        found = ParsedEventJournalEntry(
            entry, {"announcement": value, "partition": value["partition"]}, patterns, value["partition"]
        )
    try:
        _validate_stored_rule(rule)
        context = found.context or {"event": _parse_event(body, rule["max_bytes"]), "headers": body["headers"]}
        with wrap_template_errors("filter"):
            if "filter" in rule and not evaluate_condition(rule["filter"], context, budget):
                return found._replace(outcome=EventDeliveryOutcome.FILTERED)
        if system := rule.get("map", {}).get("external"):
            with wrap_plugin_errors(f"the filter of {system}"):
                is_relevant = partial(get_adapter(system).filter, context["event"], context["headers"])
                if not call_with_timeout(system, is_relevant, journal.add_time):
                    return found._replace(outcome=EventDeliveryOutcome.FILTERED)
        return found._replace(context=context, key=_evaluate_key(rule, context, budget) or found.key)
    except TaskFailedError as error:
        return found._replace(outcome=EventDeliveryOutcome.DEAD, detail=str(error))


def _validate_stored_rule(rule: Mapping[str, Json]) -> None:
    """Raise `TaskFailedError` if a rule from database format 1 (version 0.2) has a field that cannot be applied.

    A migration cannot drop such a field, because the rule would then start runs that its author has excluded.
    """
    announce = rule["map"].get("announce", {})
    names = [name for name in ("batch", "debounce", "throttle", "drop_above") if rule.get(name) is not None]
    if rule.get("quality") not in (None, "announced"):  # Every trigger of that format has this default.
        names.append("quality")
    names += filter(announce.get, ("checks", "warn"))
    if names:
        raise TaskFailedError(
            FailureCause.REJECTED, f"the field '{names[0]}' has been removed; the changelog says what to write instead"
        )


def _parse_event(body: Mapping[str, Json], max_bytes: int) -> Json:
    raw = body["raw"].encode(errors="surrogateescape")
    if (size_bytes := body.get("size_bytes", len(raw))) > max_bytes:
        raise TaskFailedError(
            FailureCause.REJECTED, f"the event has {size_bytes:,} bytes, and max_bytes is {max_bytes:,}"
        )
    with wrap_template_errors("the event is not valid JSON"):
        value = from_json(raw, allow_inf_nan=False)
        for problem in find_non_json(value):
            raise ValueError(problem.message)
    return value


def _evaluate_key(rule: Mapping[str, Json], context: Mapping[str, Json], budget: TemplateOutputBudget) -> str | None:
    if "key" not in rule:
        return None
    with wrap_template_errors("key"):
        if not (key := render_line(compile_expression(rule["key"]), context, budget, "key")):
            raise ValueError("the key is empty, so unrelated events would share it")
    return key


_MAX_NOTIFICATIONS = 1_000


class EventConsumerBlockReason(NamedTuple):
    """Why a consumer cannot start its next run, and whether that normally ends within a scheduler tick."""

    message: str
    is_brief: bool = False


@dataclass(slots=True)
class RunCreationContext:
    """What triggers and event sources need to create runs: shard count, randomness, quotas and scheduling policy."""

    shards: int
    rng: Random
    default_target: str | None = None
    quota_tracker: RunQuotaTracker = field(default_factory=RunQuotaTracker)
    active_policy: ActiveSchedulingPolicy = field(default_factory=ActiveSchedulingPolicy)
    active_targets: ActiveTargetsConfig = NO_ACTIVE_TARGETS


_ANNOUNCEMENT_BATCH_SIZE = 50
"""Announcements are written in batches of this size, so that the time slice sees the copying to subscriptions."""


class EventConsumerActions:
    """Performs the action of one trigger or event source, such as starting a run, for the events that it receives.

    The effects are collected, and committed together with the consumer's journal offset.
    """

    def __init__(
        self,
        journal: EventJournal,
        consumer: EventConsumerRow,
        rule: Mapping[str, Json],
        run_factory: RunCreationContext,
    ) -> None:
        self._journal = journal
        self._consumer = consumer
        self._run_factory = run_factory
        self._action = rule["map"]
        self._is_latest = rule.get("consume") == "latest"
        self.runs: list[RunRow] = []
        self._reads: list[DatasetReadRow] = []
        self._announced: list[DatasetAnnouncement] = []

    def get_block_reason(self) -> EventConsumerBlockReason | None:
        """Return why this consumer may not start another run yet, such as a full quota, or None if it may.

        This keeps a flood of events in the journal, instead of turning it into runs that delay other users' runs.
        """
        if "run" not in self._action or self._deployed is None:
            return None
        last = self._last_run
        if last is not None and last.state == RunState.ACCEPTED and not last.blocked:
            return EventConsumerBlockReason("its previous run has not started yet", is_brief=True)
        if self._is_latest and (active := self._unfinished_runs):
            return EventConsumerBlockReason(f"run {active[0]} is still active (consume: latest)")
        owner = self._deployed.owner
        run_factory = self._run_factory
        rejection = run_factory.quota_tracker.try_admit(
            self._journal.tx, run_factory.active_policy, owner, {self._consumer.project: 1}, self._journal.now
        )
        return EventConsumerBlockReason(rejection.message) if rejection else None

    def apply(self, entries: Sequence[ParsedEventJournalEntry]) -> RunId | None:
        """Apply the consumer's action to the entries, and return the ID of the run that it starts, if any.

        Raises:
            TaskFailedError: If the action cannot be applied. It then has no effect.
            InvalidWorkflowError: If the run would be invalid. No run is started then.
        """
        journal = self._journal
        fields = self._action
        context = {**entries[-1].context, "key": entries[-1].key}
        if entries[-1].version is not None:
            context["announcements"] = [entry.context["announcement"] for entry in entries]
        with journal.limit_cpu():
            budget = TemplateOutputBudget()
            if "run" in fields:
                return self._start_run(entries, self._build_run_request(context, budget, entries[-1].entry.offset))
            root = entries[-1].root  # Only sources have the other actions, and they handle one event at a time.
            if "announce" in fields:
                actor = f"source {get_display_name(self._consumer.name)}"
                self._announce(
                    DatasetAnnouncement(
                        by=actor, root=root, **render_announcement(fields["announce"], context, budget, "map.announce")
                    )
                )
            elif "external" in fields:
                self._handle_notifications(fields["external"], context["event"], root)
            else:
                with wrap_template_errors("map.key"):
                    key = (
                        render_line(compile_template(fields["key"]), context, budget, "key") if "key" in fields else ""
                    )
                publish_event(journal, self._consumer.project, fields["signal"], key, context["event"])
        return None

    def save(self) -> None:
        journal = self._journal
        journal.changes.runs.new = [*journal.changes.runs.new, *self.runs]
        journal.shards_to_wake.update(run.shard for run in self.runs)
        journal.rows.reads.put(*self._reads, keep_existing=True)
        self._write_announcements()

    def _announce(self, announcement: DatasetAnnouncement) -> None:
        self._announced.append(announcement)
        if len(self._announced) >= _ANNOUNCEMENT_BATCH_SIZE:
            self._write_announcements()

    def _write_announcements(self) -> None:
        if self._announced:
            announce(self._journal, self._consumer.project, self._announced)
            self._announced = []

    def _handle_notifications(self, system: str, event: Json, root: RunId | None) -> None:
        """Record the finished jobs and new data that an external system's adapter finds in an event."""
        journal = self._journal
        jobs_topic = format_topic("jobs", self._consumer.project, system)
        with wrap_plugin_errors(f"the notifications of {system}"), journal.limit_cpu():
            adapter = get_adapter(system)
            found = call_with_timeout(system, partial(_collect_notifications, adapter, event), journal.add_time)
        for notification in found:
            if isinstance(notification, ExternalJobEnded):
                journal.append(
                    jobs_topic, notification.id, dump_json({"output": notification.output, "error": notification.error})
                )
                journal.changed_keys.add((jobs_topic, notification.id))
            else:
                actor = f"source {get_display_name(self._consumer.name)}"
                self._announce(
                    DatasetAnnouncement(notification.dataset, actor, notification.digest, notification.uri, root=root)
                )

    def _build_run_request(
        self, context: Mapping[str, Json], budget: TemplateOutputBudget, offset: int
    ) -> RunSubmission:
        problems: list[ValidationProblem] = []
        params = render_value(self._action["params"], context, budget, ("params",), problems)
        if problems := problems or [*find_non_json(params, ("params",))]:
            raise InvalidWorkflowError(format_problems(problems))
        logical: datetime | None = None
        if "logical_time" in self._action:
            with wrap_template_errors("logical_time"):
                text = render_line(compile_template(self._action["logical_time"]), context, budget, "text")
                logical = parse_datetime(text, get_timezone("UTC"))
        # The random suffix ensures that nobody can have used the key already.
        key = (
            f"{self._consumer.type} "
            f"{get_display_name(self._consumer.name)}@{offset}/{new_token(self._run_factory.rng)[:12]}"
        )
        return RunSubmission(key=key, params=params, logical_time=logical)

    def _start_run(self, entries: Sequence[ParsedEventJournalEntry], request: RunSubmission) -> RunId:
        journal = self._journal
        run_factory = self._run_factory
        if self._deployed is None:
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"map.run: the workflow {self._action['run']} is not deployed; deploy it, and replay the event",
            )
        if rejection := self._owner_rejection:
            raise TaskFailedError(FailureCause.REJECTED, f"{rejection}, and replay the event")
        owner = self._deployed.owner
        definition = self._definition
        # A source is configured separately from the workflow, so the parameter types are not known until now.
        if problems := [*validate_secret_params(self._action["params"], definition.params, ("map", "params"))]:
            raise InvalidWorkflowError(format_problems(problems))
        planner = SubmissionPlanner(definition, len(self.runs))
        run = planner.create_run(
            owner,
            request,
            now=journal.now,
            shards=run_factory.shards,
            rng=run_factory.rng,
            project=self._consumer.project,
        )
        with defer_if_slow(journal.cpu_clock):
            planner.plan(run, request.params)
        if self._is_latest:  # Admission enforces the limit, because an earlier run may restart at the same time.
            run.origin = RunOrigin("trigger", self._consumer.name)
            run.origin_max = 1
            run.waits_for = "origin"
        run.trigger_chain = self._extend_chain(entries)
        run.target = run_factory.default_target
        self.runs.append(run)
        self._reads += [
            DatasetReadRow(run.id, entry.version, journal.offset) for entry in entries if entry.version is not None
        ]
        return run.id

    def _extend_chain(self, entries: Sequence[ParsedEventJournalEntry]) -> str:
        """Return the `trigger_chain` of the run that some entries start.

        A deployment cannot see every cycle, because tasks can be generated. Each chain is therefore longer than that of
        its cause, and names no workflow twice. Any higher bound would let a cycle multiply its runs.

        Raises:
            TaskFailedError: If the workflow's own triggered runs have caused all the entries.
        """
        workflow = self._action["run"]
        offsets = {entry.version for entry in entries} - {None}
        roots = [version.root for version in self._journal.rows.versions.list_where_in("offset", offsets)]
        roots += [entry.root for entry in entries if entry.version is None]
        causes = {run.id: run.trigger_chain for run in self._journal.tx.runs.load({*filter(None, roots)}).values()}
        chains = [((root and causes.get(root)) or "").split() for root in roots] or [[]]
        if not (acyclic := [chain for chain in chains if workflow not in chain]):
            raise TaskFailedError(
                FailureCause.REJECTED,
                f"the workflows trigger each other in a loop ({' → '.join([*chains[0], workflow])}), so it was "
                "stopped; remove one of these links, or write the loop in a Python workflow",
            )
        return " ".join([*dict.fromkeys(name for chain in acyclic for name in chain), workflow])

    @cached_property
    def _owner_rejection(self) -> str | None:
        """Why this consumer may not start runs for the deployment's owner, or None if it may."""
        assert self._deployed is not None
        tx = self._journal.tx
        owner = self._deployed.owner
        run_factory = self._run_factory
        if rejection := get_owner_rejection(tx, owner, self._consumer.project):
            return rejection
        # Whoever has applied a source chooses the parameters, which can become a part of the owner's commands.
        has_foreign_params = self._action["params"] and self._consumer.owner != owner.partition(OWNER_SEPARATOR)[0]
        author = tx.users.get(self._consumer.owner) if self._consumer.type == "source" and has_foreign_params else None
        if author is None or author.is_admin or author.can_impersonate:
            return None
        run_factory.active_targets = load_active_targets(tx, run_factory.active_targets)
        if (target := run_factory.active_targets.config.find_personal_target(owner, author.name)) is None:
            return None
        return (
            f"map.params: {owner} has a personal account on the target {target}, so {author.name} may not choose the "
            f"parameters; ask {owner} or an administrator to apply the source"
        )

    @cached_property
    def _last_run(self) -> RunRow | None:
        last = self._consumer.last_run
        return None if last is None else self._journal.tx.runs.load([last]).get(last)

    @cached_property
    def _unfinished_runs(self) -> Sequence[RunId]:
        name = build_schedule_name(self._consumer.project, self._action["run"])
        return self._journal.tx.schedules.get_active_runs([name]).get(
            (name, RunOrigin("trigger", self._consumer.name)), ()
        )

    @cached_property
    def _deployed(self) -> WorkflowDeploymentRow | None:
        """The latest deployed version of the workflow to run, or None if it is not deployed."""
        tx = self._journal.tx
        name = build_schedule_name(self._consumer.project, self._action["run"])
        self._run_factory.active_policy = load_active_policy(tx, self._run_factory.active_policy)
        row = tx.schedules.load([name]).get(name)
        return None if row is None or row.deployed.digest is None else row.deployed

    @cached_property
    def _definition(self) -> WorkflowDefinition:
        """The deployed definition. This raises `InvalidWorkflowError` if an upgrade has made it invalid."""
        assert self._deployed is not None
        runs = self._journal.tx.runs
        digest = self._deployed.digest or ""
        stored = WorkflowDefinition.load_stored(runs.require_definition(digest), lambda: runs.get_plan(digest))
        return stored.with_digest(digest)


def _collect_notifications(
    adapter: type[ExternalJobAdapter], event: Json
) -> list[ExternalJobEnded | DatasetVersionAnnounced]:
    found = [*islice(adapter.parse_notifications(event), _MAX_NOTIFICATIONS + 1)]
    if len(found) > _MAX_NOTIFICATIONS or not all(
        isinstance(notification, (ExternalJobEnded, DatasetVersionAnnounced)) for notification in found
    ):
        raise ValueError(
            f"expected at most {_MAX_NOTIFICATIONS:,} notifications, "
            "each an ExternalJobEnded or a DatasetVersionAnnounced"
        )
    return found
