"""One scenario: generated workflows on a cluster, with simulated workers and an operator who acts at random."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any

from tests.reference import generator, properties
from tests.reference.cluster import BusyLoopError, Cluster
from tests.reference.programs import get_program_args, run_program
from tests.reference.properties import ACTIVE, FINAL, FinallyMonitor, RunModel, ViolationError
from tests.support.scheduler_harness import START, FakeWorker
from warrener.core.errors import FailureCause
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import MessageBody
from warrener.messages.dispatches import ClaimGrant, Dispatch
from warrener.messages.events import StateChangeEvent
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import AttemptRef
from warrener.model.task_kinds import TaskKind
from warrener.scheduling.critical_paths import find_downstream
from warrener.targets.attempt_creation import CHECKPOINT_ENV_VAR
from warrener.workflows.spec.task_kinds import JobSpec
from warrener_services.job_submission.building.job_builder import build_job

_SCHEDULE_EVERY_S = 10
_MAX_IDLE_S = 120
"""A run hangs if no attempt runs for this long. It is longer than any lease or retry delay of a scenario."""
_MAX_RESTART_S = 5
"""How long an accepted retry may take to start when no other run is active."""
_MAX_STEPS = 300


@dataclass
class Attempt:
    """An attempt that a simulated worker holds."""

    dispatch: Dispatch
    run: RunModel
    task: str
    is_claimed: bool = False
    grant: ClaimGrant | None = None
    is_stopped: bool = False


class Scenario:
    """One scenario, derived entirely from its seed. `log` lists the workflows and each action.

    Attributes:
        ignored: Checks whose violations are only logged, so that one known fault does not hide others.
        counts: How often each kind of action and check happened.
    """

    def __init__(self, seed: int, ignored: frozenset[str] = frozenset()) -> None:
        self.rng = rng = Random(seed)
        self.ignored = ignored
        self.log: list[str] = []
        self.counts: Counter[str] = Counter()
        self.cluster = Cluster(seed, self._observe)
        # A scenario about admission has many runs of a simple workflow. The others have few runs of a complex one.
        self.has_many_runs = rng.random() < 0.3
        features = generator.draw_features(rng, rng.randint(1, 3) if self.has_many_runs else rng.randint(4, 9))
        self.workflow = generator.draw_workflow(rng, features) | self._draw_admission()
        self.failure_rate = rng.choice([0, 0.1, 0.2, 0.4])
        self.backfill_parallel = 0
        self.source_version = 0
        self.runs: dict[str, RunModel] = {}
        self.attempts: dict[AttemptRef, Attempt] = {}
        self.workers: dict[TaskKind, FakeWorker] = {}
        self.checkpoints: dict[str, Any] = {}
        self._submitting: tuple[dict[str, Any], dict[str, Any]] | None = None
        self._models: dict[str, RunModel] = {}
        """The model of each run's chain. `runs` has each model once."""
        self._monitors: dict[str, FinallyMonitor] = {}
        self._unchecked: list[RunModel] = []

    def run(self) -> None:
        """Run the scenario, and raise `ViolationError` if a property does not hold."""
        try:
            self.cluster.run_until_complete(self._play)
        except BusyLoopError as error:
            raise ViolationError("termination/busy", str(error)) from error

    def _draw_admission(self) -> dict[str, Any]:
        rng, fields = self.rng, {}
        if rng.random() < (0.7 if self.has_many_runs else 0.15):
            when_full = rng.choice(["queue", "queue", "reject", "reject", "replace_waiting", "cancel_running"])
            fields["concurrency"] = {"key": "key", "max": rng.choice([1, 1, 2]), "when_full": when_full}
        if self.has_many_runs and rng.random() < 0.6:
            until = START + timedelta(seconds=2.5 * _SCHEDULE_EVERY_S)
            overlap = rng.choice(["queue", "queue", "skip", "cancel_running", 2])
            fields["schedule"] = {"every": f"{_SCHEDULE_EVERY_S}s", "until": until.isoformat(), "overlap": overlap}
            fields["on"] = {"datasets": ["input"]}
        return fields

    async def _play(self) -> None:
        await self._set_up()
        for _ in range(self.rng.randint(2, 7)):
            for _ in range(self.rng.choice([0, 1, 1, 2, 3, 8, 8])):
                if not self.attempts:
                    break
                await self._work(self.rng.choice([0.3, 0.6, 1]))
                if (
                    any(attempt.run.is_teardown(attempt.task) for attempt in self.attempts.values())
                    and self.rng.random() < 0.4
                ):
                    break  # Teardown is short, and would rarely be disturbed otherwise.
            await self._perform_random_action()
            await self._check_results()
        self.failure_rate = 0
        await self._finish_runs()
        failed = [run for run in self.runs.values() if run.state != "succeeded"]
        if failed:
            await (self._retry_all if self.has_many_runs else self._retry)(failed[0])
            await self._finish_runs()
        for run in self.runs.values():
            self._check(properties.check_requests_carried_out, run)
        self.cluster.check_invariants()

    async def _set_up(self) -> None:
        self.log.append(f"workflow: {json.dumps(self.workflow)}")
        for kind in (TaskKind.CALL, TaskKind.JOB):
            self._start_worker(kind)
        self.cluster.settle(*self._heartbeats())
        for name, maximum in generator.LIMITS.items():
            if name in self.log[0]:
                await self._request("PUT", f"/limits/{name}", {"maximum": maximum})
        self.cluster.advance_time(1)  # The scheduler reads the limits once per second.
        if "schedule" in self.workflow:
            await self._request("POST", "/deployments", {"workflow": self.workflow})
            self._wait(_SCHEDULE_EVERY_S)
        else:
            await self._submit()

    async def _finish_runs(self) -> None:
        """Resume the paused runs, and finish attempts until every run has ended."""
        idle_s = 0
        for _ in range(_MAX_STEPS):
            for run in [run for run in self.runs.values() if run.id in self.cluster.engine.state.runs.paused]:
                await self._resume(run)
            unfinished = [run.name for run in self.runs.values() if run.state not in FINAL]
            if self.attempts:
                idle_s = 0
                await self._work(1)
            elif not unfinished and (
                idle_s > _MAX_RESTART_S or not any(run.awaits_restart for run in self.runs.values())
            ):
                return
            elif idle_s < _MAX_IDLE_S:
                step_s = min(1.5 + idle_s, 12)
                idle_s += step_s
                self._wait(step_s)
                await self._check_results()
            else:
                break
        raise ViolationError("termination/hang", f"{unfinished} never ended; unfinished tasks: {self._list_waiting()}")

    def _list_waiting(self) -> list[str]:
        return [
            f"{run.name}/{row.name} is {row.state} ({row.message})"
            for run in self.runs.values()
            for row in self.cluster.transact(lambda tx, run=run: tx.tasks.list_by_run(run.id))
            if row.finished_at is None
        ]

    # The operator

    async def _perform_random_action(self) -> None:
        """Perform one random action that is appropriate for the state of a random run."""
        rng = self.rng
        run = rng.choice([*self.runs.values()])
        actions: list[tuple[float, Any]] = [(1, self._restart_scheduler), (1, self._let_time_pass)]
        if len(self.runs) < (4 if self.has_many_runs else 2):
            actions += [(5 if self.has_many_runs else 2, self._submit)]
            actions += [(10, self._start_deployed)] if "schedule" in self.workflow else []
        if self.attempts:
            actions += [(1, self._lose_worker)]
        if run.state not in FINAL:
            actions += (
                [(4, self._cancel), (3, self._resume)] if run.is_paused else [(2, self._cancel), (2, self._pause)]
            )
            actions += [] if run.is_paused else [(1.5, self._pause_and_cancel)]
        if run.state in ("failed", "cancelled"):
            actions += [(5, self._retry), (2, self._retry_all)]
        if run.state in FINAL:
            actions += [(6, self._rerun)]
        (action,) = rng.choices([one for _, one in actions], [weight for weight, _ in actions])
        self.counts[action.__name__.lstrip("_")] += 1
        await action(run)

    async def _request(self, method: str, path: str, body: Any = None) -> Any:
        """Return the gateway's response, or `None` if the state of the run does not allow the request."""
        logged = {name: value for name, value in (body or {}).items() if name != "workflow"}
        self._note(f"{method} {path} {json.dumps(logged) if logged else ''}")
        response = await self.cluster.request(method, path, body, self._work_during_request)
        if response.status_code == 409 or (response.status_code == 404 and "has no task" in response.text):
            self._note(f"  refused: {response.json()['problems']}")
            return None
        assert response.is_success, f"{method} {path}: {response.status_code} {response.text}"
        if "pending" in response.json() and response.json()["pending"]:
            self._note("  pending")
        return response.json()

    async def _submit(self, _: RunModel | None = None) -> None:
        is_other = self.runs and self.rng.random() < 0.3
        workflow = generator.copy_as_other_workflow(self.workflow) if is_other else self.workflow
        params = {"x": self.rng.choice([0, 0, 0, 1])}
        self._submitting = workflow, params
        self._note(f"submit {workflow['workflow']}")
        response = await self._request("POST", "/runs", {"workflow": workflow, "params": params})
        if response:
            self._locate(response["runs"][0]["id"])
        self._submitting = None

    async def _start_deployed(self, _: RunModel) -> None:
        how = self.rng.choice(["schedule", "schedule", "trigger", "data", "backfill", "backfill"])
        if how == "trigger":
            self._submitting = self.workflow, {}
            if response := await self._request("POST", "/deployments/alpha/trigger", {}):
                self._locate(response["id"])
            self._submitting = None
        elif how == "data":
            await self._request("POST", "/announcements", {"announcements": [{"dataset": "input"}]})
        elif how == "backfill" and not self.backfill_parallel:
            self.backfill_parallel = self.rng.choice([1, 1, 2])
            begins = START - timedelta(seconds=2 * _SCHEDULE_EVERY_S)
            body = {"from": begins.isoformat(), "to": START.isoformat(), "parallel": self.backfill_parallel}
            await self._request("POST", "/deployments/alpha/backfills", body)
        else:
            self._wait(_SCHEDULE_EVERY_S)

    async def _pause(self, run: RunModel) -> None:
        response = await self._request("POST", f"/runs/{run.id}/pause", {})
        if response and not response["pending"]:
            run.is_paused = run.state not in FINAL

    async def _resume(self, run: RunModel) -> None:
        run.is_paused = False
        await self._request("POST", f"/runs/{run.id}/resume", {})

    async def _cancel(self, run: RunModel) -> None:
        run.is_forced |= run.is_cancelled
        run.is_paused, run.was_cancelled_by_operator = False, True
        await self._request("POST", f"/runs/{run.id}/cancel")
        run.is_cancelled = run.state not in FINAL

    async def _pause_and_cancel(self, run: RunModel) -> None:
        await self._pause(run)
        await self._cancel(run)

    async def _retry(self, run: RunModel) -> None:
        """Rerun the unsuccessful tasks of a finished run."""
        if run.state in ("failed", "cancelled") and not run.awaits_restart:
            run.awaits_restart = True
            if not await self._send_rerun(run, {}):
                run.awaits_restart = False

    async def _retry_all(self, _: RunModel) -> None:
        for run in [*self.runs.values()]:
            await self._retry(run)

    async def _rerun(self, run: RunModel) -> None:
        """Change the external source, and rerun a part of a run."""
        rng, tasks = self.rng, run.workflow["tasks"]
        self.source_version += 1
        name = rng.choice([*tasks][: rng.choice([1, 2, None, None])])
        items = [row for row in self.cluster.get_states(run.id) if row.startswith(f"{name}[") and row[-2:] != "[]"]
        selected = rng.choice(items) if items and rng.random() < 0.4 else name
        await self._send_rerun(run, {"tasks": [selected], "skip_downstream": rng.random() < 0.25})

    async def _send_rerun(self, run: RunModel, body: dict[str, Any]) -> bool:
        """Send a rerun request, and return whether it has started a linked run."""
        selected = body.get("tasks", [])
        run.reusable -= {task for task in run.reusable if {task, task.partition("[")[0]} & {*selected}}
        for name in selected:
            self._expect_repetition_downstream(run, name)
        if not (response := await self._request("POST", f"/runs/{run.id}/rerun", body | {"choose": ["keep-work"]})):
            return False
        self._locate(response["id"])
        run.is_overridden |= bool(body.get("skip_downstream"))
        for name in selected:
            run.source_versions.pop(name, None)  # The task must read the source again.
        return True

    def _expect_repetition_downstream(self, run: RunModel, task: str) -> None:
        """Allow the tasks after a task that runs or is selected to run again. A map counts as a whole."""
        if not run.reusable:
            return
        numbers = self.cluster.transact_quietly(lambda tx: tx.tasks.get_all_numbers(run.planned_id))
        edges = self.cluster.transact_quietly(lambda tx: tx.tasks.list_top_level_needs(run.planned_id))
        start = numbers.get(task.partition("[")[0])
        downstream = find_downstream({start}, lambda n: [edge[1] for edge in edges if edge[0] == n]) - {start}
        run.reusable -= {name for name in run.reusable if numbers.get(name.partition("[")[0]) in downstream}

    # Faults

    async def _restart_scheduler(self, _: RunModel) -> None:
        self._note("restart the scheduler")
        self.cluster.restart_scheduler()
        self.cluster.settle(*self._heartbeats())

    async def _let_time_pass(self, _: RunModel) -> None:
        self._wait(self.rng.choice([1.5, 9]))

    async def _lose_worker(self, _: RunModel) -> None:
        """Replace a worker. Its attempts disappear without a report, and some of them have saved a checkpoint."""
        kind = self.rng.choice([*self.attempts.values()]).dispatch.task_kind
        self._note(f"lose the {kind} worker")
        for ref, attempt in [*self.attempts.items()]:
            if attempt.dispatch.task_kind == kind:
                self._maybe_save_checkpoint(attempt)
                del self.attempts[ref]
        self._start_worker(kind)
        self.cluster.settle(*self._heartbeats())

    # The workers

    def _start_worker(self, kind: TaskKind) -> None:
        worker = self.workers[kind] = FakeWorker(f"{kind}-{len(self.cluster.workers)}", kind, slots=100)
        self.cluster.workers[worker.name] = worker

    def _heartbeats(self) -> list[MessageBody]:
        held = [attempt for attempt in self.attempts.values() if attempt.grant]
        return [
            worker.heartbeat(*(attempt.grant for attempt in held if attempt.dispatch.task_kind == kind))
            for kind, worker in self.workers.items()
        ]

    def _claims(self) -> list[MessageBody]:
        unclaimed = [attempt for attempt in self.attempts.values() if not attempt.is_claimed]
        for attempt in unclaimed:
            attempt.is_claimed = True
        return [self.workers[attempt.dispatch.task_kind].claim(attempt.dispatch) for attempt in unclaimed]

    def _wait(self, seconds: float) -> None:
        self._note(f"wait {seconds} s")
        if claims := self._claims():
            self.cluster.settle(*claims)
        self.cluster.advance_time(seconds)
        self.cluster.settle(*self._heartbeats())

    async def _work(self, share: float) -> None:
        """Finish about this fraction of the attempts, and claim the others. A short call reports without a claim."""
        ready = [
            attempt
            for attempt in self.attempts.values()
            if attempt.grant or (attempt.dispatch.token and not attempt.is_claimed)
        ]
        finishing = [item for item in ready if self.rng.random() < share] or ready[:1]
        self.rng.shuffle(finishing)
        self.cluster.advance_time(0.001)
        self.cluster.settle(*[self._finish(attempt) for attempt in finishing], *self._claims())
        await self._check_results()

    def _work_during_request(self, seconds: float) -> None:
        """Confirm stops and finish teardown tasks while the gateway waits for the scheduler."""
        claimed = [attempt for attempt in self.attempts.values() if attempt.grant]
        reports = [
            self._finish(attempt) for attempt in claimed if attempt.is_stopped or attempt.run.is_teardown(attempt.task)
        ]
        self.cluster.advance_time(seconds)
        self.cluster.settle(*reports, *self._claims(), *self._heartbeats())

    def _finish(self, attempt: Attempt) -> MessageBody:
        """Finish an attempt, and return its report."""
        dispatch, run, task = attempt.dispatch, attempt.run, attempt.task
        worker, proof = self.workers[dispatch.task_kind], attempt.grant or dispatch
        del self.attempts[dispatch.ref]
        if attempt.is_stopped:
            self._note(f"  {run.name}/{task} stops")
            self._maybe_save_checkpoint(attempt)
            return worker.report(proof, AttemptOutcome.CANCELLED, cause=FailureCause.CANCELLED)
        if self.rng.random() < self.failure_rate / (4 if run.is_teardown(task) else 1):
            self._note(f"  {run.name}/{task} fails")
            self._maybe_save_checkpoint(attempt)
            run.failed_tasks.add(task)
            return worker.report(
                proof, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=1, message="injected failure"
            )
        output = self._execute(attempt)
        self._note(f"  {run.name}/{task} returns {output}")
        self._monitors[run.name].handle_success(task)
        return worker.report(proof, output=output)

    def _execute(self, attempt: Attempt) -> Any:
        """Run the program of an attempt. A job uses the inputs in its checkpoint, and leaves the checkpoint behind."""
        args, run = get_program_args(attempt.dispatch.body), attempt.run
        saved = self._maybe_save_checkpoint(attempt, 1)
        if saved is not None:
            args = saved

        def read_source(task: str) -> int:
            run.source_versions[task] = self.source_version
            return self.source_version

        return run_program(args, attempt.task, run.external, read_source)

    def _maybe_save_checkpoint(self, attempt: Attempt, probability: float = 0.7) -> Any:
        """Save a job's arguments in the checkpoint directory that a real worker would use, unless it has some."""
        dispatch = attempt.dispatch
        if not dispatch.body.get("checkpoint") or not attempt.grant or self.rng.random() >= probability:
            return None
        spec, site = JobSpec.model_validate(dispatch.body), SiteLayout("local", Path("site"))
        job = build_job(dispatch, spec, Path(), {}, Path(), site=site)
        return self.checkpoints.setdefault(job.env[CHECKPOINT_ENV_VAR], get_program_args(dispatch.body))

    # Observation

    def _observe(self) -> None:
        """Process and check the messages that the last tick published."""
        cluster = self.cluster
        events, cluster.events = cluster.events, []
        queues = [queue for queue, names, _ in cluster.routes for _ in names]
        dispatches = [one for one, queue in zip(cluster.dispatches, queues, strict=True) if not self._is_lost(queue)]
        cluster.dispatches, cluster.routes = [], []
        for worker in self.workers.values():
            self._handle_replies(worker)
        for event in events:
            if event.n is None:
                self._handle_run_event(event)
            elif event.state == "succeeded" and event.task:
                run = self._locate(event.run)
                run.planned_id = event.run
                if not run.is_overridden:  # A later rerun compares what `--only` has kept, and may repeat it.
                    run.reusable.add(event.task)
            elif event.message and not event.message.startswith("injected"):
                run = self._locate(event.run)
                self._note(f"    {run.name}/{event.task} is {event.state}: {event.message}")
        for dispatch in dispatches:
            run = self._locate(dispatch.run)
            task = dispatch.task_name
            if dispatch.ref not in self.attempts:
                self._note(f"    dispatched: {run.name}/{task}")
                self.attempts[dispatch.ref] = Attempt(dispatch, run, task)
                self._expect_repetition_downstream(run, task)
                # Any cancellation ends the pause of the run that it reaches, so that the run's teardown can proceed.
                if not (
                    run.is_paused and run.is_teardown(task) and cluster.get_run(dispatch.run).state == "cancelling"
                ):
                    self._check(properties.check_dispatch, run, task)
                claimed = [attempt.task for attempt in self.attempts.values() if attempt.run is run and attempt.grant]
                self._check(self._monitors[run.name].handle_dispatch, task, claimed)
        if dispatches:
            # The scheduler may have abandoned an attempt that was never claimed. Its claim will be refused.
            live = {row.attempt_ref for row in cluster.engine.state.attempts.in_flight.values()}
            running = [
                (attempt.run, attempt.task) for ref, attempt in self.attempts.items() if attempt.grant or ref in live
            ]
            self._check(properties.check_parallelism, running)
        if events:
            self._check(properties.check_admission, self.runs.values(), self.backfill_parallel)

    def _is_lost(self, queue: str) -> bool:
        """Return whether a queue belongs to a worker that was lost."""
        workers = self.cluster.workers.values()
        return any(worker.name in queue for worker in workers if worker not in self.workers.values())

    def _handle_replies(self, worker: FakeWorker) -> None:
        for grant in worker.grants:
            with suppress(KeyError):
                self.attempts[grant.ref].grant = grant
        for stop in worker.stops:
            if (attempt := self.attempts.get(stop.ref)) is not None and not attempt.is_stopped:
                attempt.is_stopped = True
                self._check(properties.check_stop, attempt.run, attempt.task)
        for ref, reason in worker.refusals:
            if (attempt := self.attempts.pop(ref, None)) is not None:
                self._note(f"    claim refused: {attempt.run.name}/{attempt.task}: {reason}")
        worker.grants, worker.stops, worker.refusals = [], [], []

    def _handle_run_event(self, event: StateChangeEvent) -> None:
        run = self._locate(event.run)
        before = run.state
        if before == event.state and event.state not in FINAL:
            return
        self._note(f"    {run.name} is {event.state}")
        if before in ACTIVE and event.state in FINAL:
            self._check(self._monitors[run.name].handle_end)
        run.state, run.awaits_restart = event.state, False
        run.has_started |= event.state in ACTIVE
        if event.state in FINAL:
            run.is_paused = run.is_cancelled = False
            run.is_forced = False
        if event.state in ("succeeded", "failed"):
            self._unchecked.append(run)

    def _locate(self, run_id: str) -> RunModel:
        """Return the model of a run's chain, and create it if the chain is new."""
        if run_id in self._models:
            return self._models[run_id]
        row = self.cluster.get_run(run_id)
        if row.first_run is not None:
            run = self.runs[row.first_run]
            run.id = run_id
            run.state = "accepted"
        else:
            origin = "manual" if self._submitting or row.origin is None else row.origin.type
            origin = "backfill" if row.is_backfill else origin
            workflow, params = self._submitting or (self.workflow, {})
            run = self.runs[run_id] = RunModel(run_id, f"run{len(self.runs) + 1}", workflow, params, origin)
            self._note(f"    {run.name} is {run_id} ({origin})")
            self._monitors[run.name] = FinallyMonitor(run)
        self._models[run_id] = run
        return run

    async def _check_results(self) -> None:
        while self._unchecked:
            run = self._unchecked.pop()
            if run.state in ("succeeded", "failed") and not run.is_overridden:
                self.counts[f"compared {run.state} runs"] += 1
                outputs = await self._request("GET", f"/runs/{run.id}/outputs")
                self.cluster.transact(lambda tx, run=run, o=outputs: self._check(properties.check_results, run, o, tx))

    def _check(self, check: Any, *args: Any) -> None:
        try:
            check(*args)
        except ViolationError as violation:
            self._report(violation)

    def _report(self, violation: ViolationError) -> None:
        if violation.rule not in self.ignored:
            raise violation
        self._note(f"ignored: {violation}")

    def _note(self, text: str) -> None:
        for run in self.runs.values():
            text = text.replace(f"/{run.id}", f"/{run.name}")
        self.log.append(text)
