"""Decides whether a command starts a new run or continues an earlier one, and stops abandoned runs.

The server holds what is needed to find a run again. A run has one tag for the workflow's directory, and one for its
*work*: the definition, which includes the digest of the code, and the parameters. A Python run has another tag for
Warrener's version. Its idempotency key adds the ID of the previous run of the same work. Identical commands therefore
compute the same key, even on different hosts, and the server creates one run for them. The server also checks whether
the files that a run has read have changed.

The server cannot know whether a command is still alive, so that one fact is local. While a command follows a run, it
holds a shared lock on an empty file that is named after the run's key. The kernel releases the lock however the command
ends, and the file is removed once the run's end has been seen. This gives three cases for an unfinished run:

    the file is locked      a live command follows the run
    the file is not locked  the run is abandoned, because its commands were interrupted or killed
    there is no file        the run is detached, or was started on another host

Ctrl-C releases the command's lock and then stops the abandoned runs of the directory. Every command does the same
before it starts a run. Stopping a run is a cancellation with `INTERRUPTED` as its reason, and resuming starts a
linked run, which gets the key and the tags that a new run would get.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Any, Self

from warrener.api.runs import DryRunView, RunDetailView, RunView
from warrener.client.gateway_address import get_default_owner
from warrener.client.sync_client import Run
from warrener.client.workflow_files import LoadedWorkflow
from warrener.config.state_directory import STATE_DIR_NAME
from warrener.core.errors import ChoiceRequiredError, ConflictError, WarrenerError
from warrener.core.shell_and_paths import is_url
from warrener.files.copy_notes import MIN_ANNOUNCED_BYTES
from warrener.formats.json_utils import Json
from warrener.fs.locks import close_on_fork, hold_lock, lock_shared, try_lock
from warrener.local.early_stops import may_stop, raise_foreseen_stops
from warrener.local.in_place_runs import send_changes
from warrener.local.published_files import has_published, list_published_files
from warrener.local.run_progress.follower import MAX_NAMED_FAILURES, RunFollower
from warrener.messages.base import MAX_PARALLEL
from warrener.model.ids import WORK_TAG_PREFIX, get_creation_key
from warrener.model.run_states import FINAL_RUN_STATES, INTERRUPTED, RunState
from warrener.model.task_queues import LOCAL_TARGET
from warrener.workflows.planning.stored_plan import PLANNER_VERSION
from warrener.workflows.sources import estimate_copied_sources, find_publish_url

_UNFINISHED_STATES = [state for state in RunState if state not in FINAL_RUN_STATES]
_MAX_COMPARED_RUNS = 1_000


def is_interrupted(run: RunDetailView) -> bool:
    """Return whether a run was cancelled only because no command followed it any longer."""
    return run.state == RunState.CANCELLED and bool(run.interruption)


def _get_version_tag() -> str:
    from importlib.metadata import version

    return f"warrener:{version('warrener')}-{PLANNER_VERSION}"


class Follower(Enum):
    """Who follows a run, according to its lock file."""

    LIVE = auto()
    GONE = auto()
    UNKNOWN = auto()


class FollowerLocks:
    """The lock files of the runs of one workflow directory. An instance holds at most one of the locks.

    With `is_own_state`, the state directory belongs to the workflow's project, and all of its files are covered. Those
    with another prefix may have been copied along with the project, and their runs would publish to its earlier place.
    """

    def __init__(self, directory: Path, prefix: str, *, is_own_state: bool) -> None:
        self._directory = directory
        self._mutex, self._pattern = ("all.mutex", "*-*") if is_own_state else (f"{prefix}.mutex", f"{prefix}-*")
        self._held = ExitStack()

    @contextmanager
    def exclusive(self) -> Iterator[None]:
        """Keep other commands from testing or taking these locks, and so from starting or stopping runs."""
        with self._open(self._mutex) as descriptor, hold_lock(descriptor):
            yield

    def hold(self, key: str) -> None:
        """Mark the run with this key as followed by this command."""
        self.release()
        lock_shared(self._held.enter_context(self._open(key)))

    def release(self) -> None:
        self._held.close()

    def remove(self, key: str) -> None:
        with suppress(OSError):
            (self._directory / key).unlink()

    def get_follower(self, key: str) -> Follower:
        try:
            descriptor = os.open(self._directory / key, os.O_RDWR)
        except FileNotFoundError:
            return Follower.UNKNOWN
        with close_on_fork(descriptor):
            return Follower.GONE if try_lock(descriptor) else Follower.LIVE

    def list_unlocked(self) -> list[str]:
        """Return the keys of the runs whose commands have ended without seeing the end of the run."""
        keys = (path.name for path in self._directory.glob(self._pattern))
        return [key for key in keys if self.get_follower(key) is Follower.GONE]

    @contextmanager
    def _open(self, name: str) -> Iterator[int]:
        try:
            self._directory.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._directory.mkdir(mode=0o700, exist_ok=True)
            descriptor = os.open(self._directory / name, os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            raise WarrenerError(
                f"cannot write to {self._directory}: {error.strerror}; correct that, "
                "or choose another state directory with WARRENER_STATE"
            ) from error
        with close_on_fork(descriptor):
            yield descriptor


def _digest(*values: object) -> str:
    return hashlib.blake2b(json.dumps(values, sort_keys=True, default=str).encode(), digest_size=8).hexdigest()


@dataclass(frozen=True)
class StartedRun:
    """The run that does a command's work. `is_new` is false if an earlier run is being continued."""

    id: str
    key: str
    is_new: bool


class RunStarter:
    """Starts, resumes and stops the run of one command."""

    def __init__(
        self,
        follower: RunFollower,
        workflow: LoadedWorkflow,
        state_dir: Path,
        options: Mapping[str, Any],
        *,
        is_target_chosen: bool = False,
        target_description: str = "",
        host: str = "",
        supply_env: Callable[[str], None] = lambda _: None,
        choose: Sequence[str] = (),
        stops_early: bool = True,
    ) -> None:
        """Create a starter.

        Args:
            follower: Provides the client, and receives the messages for the user.
            workflow: The workflow with its parameters.
            state_dir: The local directory in which the lock files are kept.
            options: Further arguments for `Client.submit`.
            is_target_chosen: Whether the user has asked for the `target` in `options`.
            target_description: What messages call that target, instead of its name.
            host: The SSH host of the server, for messages.
            supply_env: Gives a run this command's variables, if the server has lost its own.
            choose: The choices for `Client.rerun`, if an interrupted run is resumed, and for `upload_workflow`.
            stops_early: Whether to refuse a new run that a dry run foresees to fail.
        """
        self._stops_early = stops_early
        self._choose = choose
        self._supply_env = supply_env
        self._host = host
        self._is_target_chosen = is_target_chosen
        self._target_description = target_description
        self._follower = follower
        self._client = follower.client
        self._workflow = workflow
        self._options = options
        self._identity = self._client.get_identity() if self._client.has_api_token else None
        self._owner = options.get("owner") or (self._identity.user if self._identity else get_default_owner())
        self._place = _digest(self._owner, workflow.directory.resolve())
        self._work = self._identify_work(workflow.definition.compute_written_digest())
        project = state_dir.parent.resolve()
        is_own_state = state_dir.name == STATE_DIR_NAME and workflow.directory.resolve().is_relative_to(project)
        self._locks = FollowerLocks(state_dir / "followers", self._place, is_own_state=is_own_state)
        self._has_started_run = False
        self._nonce = secrets.token_hex(8)
        self._run: RunView | Run | None = None
        """The command's run. It is set as soon as it is known, because `start` may be interrupted."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._locks.release()

    def start(self, *, jobs: int | None = None, force: bool = False, detach: bool = False) -> StartedRun:
        """Continue the latest run of the same work if that is safe, and otherwise submit a new run.

        The method can be repeated if the server was unavailable.

        Args:
            jobs: The maximum number of tasks that are active at once.
            force: Whether to submit a new run that does not use the cache, in any case.
            detach: Whether the run is to continue without this command.
        """
        force = force or bool(self._options.get("check_inputs"))
        if destination := find_publish_url(self._workflow.definition, self._workflow.params):
            from warrener.local.publish_bucket import check_publish_bucket

            check_publish_bucket(destination)
        with self._locks.exclusive():
            self._locks.release()
            previous = self._find_latest(WORK_TAG_PREFIX + self._work) or self._find_under_older_tag()
            if previous is None and not force and self._workflow.function is not None:
                self._check_for_other_version()
            while True:
                is_own = previous is not None and previous.key.endswith(self._nonce)
                if previous is not None and (is_own or not force) and self._can_continue(previous):
                    if not (obstacle := self._find_obstacle(previous) or self._stop_if_changed(previous)):
                        try:
                            return self._continue(previous, jobs, detach=detach)
                        except ChoiceRequiredError:
                            raise
                        except ConflictError as error:
                            self._locks.release()
                            self._client.check_inputs(previous.id)  # If that is impossible, keep the run for later.
                            obstacle = str(error)
                    self._follower.notify(
                        f"Run {previous.id} is not resumed, because {obstacle}. Cached results are reused."
                    )
                self._retire_abandoned()
                key = self._build_key(self._nonce if force else previous.id if previous else "first")
                run = self._submit(key, jobs, previous, force=force, detach=detach)
                if run.new:
                    return StartedRun(run.id, key, is_new=True)
                # An identical command on another host was faster. The lock file is not this command's to keep.
                self._locks.release()
                self._locks.remove(key)
                previous = self._client.get_status(run.id, max_tasks=0)
                force = False

    def finish(self, run: StartedRun) -> None:
        """Record that the end of a run has been seen, so that the same command starts a new run."""
        self._locks.remove(run.key)

    def adopt_new_run(self) -> None:
        """Make `stop` stop the run although it was started as a detached one, provided that this command started it."""
        if self._run is not None and self._has_started_run:
            self._locks.hold(self._run.key)

    def stop(self, notify: Callable[[str], None]) -> None:
        """Stop following, and stop the run unless it is detached or another command follows it.

        Args:
            notify: Receives the messages for the user. It must not fail, because the terminal may be gone.
        """
        run = self._run
        try:
            with self._locks.exclusive():
                self._locks.release()
                follower = Follower.GONE if run is None else self._locks.get_follower(run.key)
                stopping = self._cancel_abandoned()
            if stopping:
                notify("Stopping the running tasks. Press Ctrl-C again to exit at once.")
            for other in stopping:
                self._wait_for_end(other.id)
                with self._locks.exclusive():
                    if self._locks.get_follower(other.key) is Follower.GONE and self._is_interrupted(other):
                        self._locks.remove(other.key)
        except WarrenerError:
            notify("The server is unavailable, so tasks may still be running. Repeat the command to resume the run.")
            return
        if run is None or follower is Follower.GONE:
            notify(f"{f'Run {run.id} was interrupted' if run else 'Interrupted'}. Repeat the command to resume.")
        else:
            reason = "another command is following it" if follower is Follower.LIVE else "it was started separately"
            notify(f"Run {run.id} continues, because {reason}. To stop it: warrener cancel {run.id}")

    def _identify_work(self, digest: str) -> str:
        return _digest(
            self._place,
            self._workflow.work or digest,
            self._workflow.params,
            self._options.get("logical_time"),
            bool(self._options.get("check_inputs")),
            self._options.get("project") or (self._identity and self._identity.project),
        )

    def _find_under_older_tag(self) -> RunDetailView | None:
        """Return the latest run of the same work that 0.4 has stored. Its tag also covers which named files existed."""
        older = self._identify_work(self._workflow.definition.digest)
        return self._find_latest(WORK_TAG_PREFIX + older) if older != self._work else None

    def _build_key(self, suffix: str) -> str:
        return f"{self._place}-{self._work}-{suffix}"

    def _wait_for_end(self, run: str) -> RunDetailView:
        self._supply_env(run)  # Its `finally` tasks may still have to start.
        return self._client.get_run(run).wait()

    def _describe_target(self, name: str | None) -> str:
        description = self._target_description if name == self._options.get("target") else ""
        if name in (None, LOCAL_TARGET):
            return f" on {self._host}" if self._host else ""
        return f" on {description or name}" + (f" at {self._host}" if self._host else "")

    def _is_interrupted(self, run: RunView) -> bool:
        return is_interrupted(self._client.get_status(run.id, max_tasks=0))

    def _list_runs(
        self, tag: str, states: Sequence[str] = (), limit: int = 1, workflow: str | None = None
    ) -> list[RunView]:
        project = self._options.get("project")
        runs = self._client.list_runs(
            tags=[tag], state=states, limit=limit, project=project, workflow=workflow, continued=True
        ).runs
        # Any member of the project can put these tags on a run.
        return [run for run in runs if self._identity is None or self._identity.user in (run.owner, run.submitted_by)]

    def _find_latest(self, tag: str, workflow: str | None = None) -> RunDetailView | None:
        runs = self._list_runs(tag, workflow=workflow)
        return next((self._client.get_status(run.id, max_tasks=0) for run in runs), None)

    def _check_for_other_version(self) -> None:
        """Raise `ConflictError` if this command may be meant to resume a run that another release has started.

        Each release packages Python code in its own way, so equal work does not have an equal tag.
        """
        run = self._find_latest(f"dir:{self._place}", self._workflow.definition.name)
        if run is None or _get_version_tag() in run.tags or run.latest_run is not None:
            return
        if is_interrupted(run) or (not run.is_finished and self._locks.get_follower(run.key) is Follower.GONE):
            self._retire_abandoned()
            event = "interrupted"
            command = f"rerun {run.id} --watch"
        elif not run.is_finished:
            event = "started"
            command = f"resume {run.id}" if run.paused_at else f"status {run.id} --watch"
        else:
            return
        raise ConflictError(
            f"run {run.id} of {run.workflow} was {event} under another version of Warrener, so this one cannot tell "
            f"whether it is the same work. To continue it: warrener {command}. To start again, and repeat its "
            "finished calls, add --force"
        )

    def _can_continue(self, run: RunDetailView) -> bool:
        """Return whether a run of the same work has a result that no command has reported yet."""
        if run.latest_run is not None or not any(tag.startswith(WORK_TAG_PREFIX) for tag in run.tags):
            return False  # A linked run with an edited workflow or other parameters has taken over.
        if run.state == RunState.CANCELLING:
            self._follower.notify(f"Waiting for run {run.id} to stop.")
            run = self._wait_for_end(run.id)
        is_unreported = run.state == RunState.SUCCEEDED and self._locks.get_follower(run.key) is not Follower.UNKNOWN
        return not run.is_finished or is_interrupted(run) or is_unreported

    def _find_obstacle(self, run: RunDetailView) -> str:
        """Return why continuing a run could give other results than a new run, or an empty string if it cannot."""
        if changes := self._find_changed_uploads(run):
            return changes
        # Forgetting the flag must not cancel jobs that may have been in a cluster's queue for days.
        is_new_target = self._options.get("target") not in (None, run.target or LOCAL_TARGET)
        if is_new_target and (self._is_target_chosen or run.state in (RunState.CANCELLING, RunState.CANCELLED)):
            return f"it has another target ({run.target or LOCAL_TARGET}), or other batch options or pilots"
        # A run that has published its results does not do so again.
        if (published := list_published_files(self._client, run.id)) is not None:
            if later := [other for other in self._list_runs(f"dir:{self._place}") if other.id != run.id]:
                return f"run {later[0].id} may have replaced the results that it had published"
            if run.is_finished and not is_url(published.directory) and not all(map(os.path.exists, published.paths)):
                return "some of the results that it had published are gone"
        elif (newer := self._find_newer_publisher(run)) is not None:
            return f"the newer run {newer.id} has published results, which it could not replace"
        return ""

    def _find_newer_publisher(self, run: RunView) -> RunView | None:
        """Return a run in this directory that has published, and whose results rank above those of a run's chain."""
        if not self._workflow.definition.definition.get("publish"):
            return None
        rank = get_creation_key(run.first_run or run.id)
        for other in self._list_runs(f"dir:{self._place}", limit=_MAX_COMPARED_RUNS):
            if get_creation_key(other.first_run or other.id) > rank and has_published(self._client, other.id):
                return other
        return None

    def _find_changed_uploads(self, run: RunDetailView) -> str:
        """Name the source files that differ from those that were uploaded for a run, which its workers cannot tell."""
        client = self._client
        workflow = self._workflow
        # The server itself notices what this changes for a run in place.
        send_changes(client, run, self._choose, self._follower.notify, workflow.project or workflow.directory)
        code = (
            {} if client.is_embedded else client.get_workflow(run.workflow, project=run.project, source_run=run.id).code
        )
        if not code.get("directory"):
            return ""
        from warrener.files.manifest import describe_file_change, drop_volatile
        from warrener.packaging.uploads import replace_directory

        _, upload = replace_directory(workflow.definition, [workflow.params], workflow.package)
        manifests = (client.get_upload(code["digest"], project=run.project), upload.manifest if upload else ())
        before, after = ({entry.path: entry.identity for entry in drop_volatile(files)} for files in manifests)
        return describe_file_change(before, after)

    def _find_changed_packages(self, run: RunView) -> str:
        """Name the packages that differ from those of the lock file with which a run was submitted."""
        from warrener.client.project_environment import describe_lock_change

        earlier = self._client.get_workflow(run.workflow, project=run.project, source_run=run.id)
        return describe_lock_change(earlier.locked_versions, self._workflow.directory)

    def _stop_if_changed(self, run: RunDetailView) -> str:
        """Stop an abandoned run whose inputs have changed, so that it can be rerun. For any other run, name them."""
        if self._is_interrupted(run):
            return ""
        if not (changes := self._find_changed_packages(run) or self._client.check_inputs(run.id)):
            return ""
        self._retire_abandoned()
        return "" if self._is_interrupted(run) else changes

    def _continue(self, run: RunDetailView, jobs: int | None, *, detach: bool) -> StartedRun:
        run = self._run = self._client.get_status(run.id, max_tasks=0)
        takes_over = run.is_finished or self._locks.get_follower(run.key) is Follower.GONE
        if takes_over or self._locks.get_follower(run.key) is Follower.LIVE:
            self._locks.hold(run.key)
        self._retire_abandoned()
        if run.state == RunState.SUCCEEDED:
            self._follower.notify(f"Run {run.id} has finished since its command was interrupted.")
        elif takes_over:
            self._follower.notify(f"Resuming run {run.id} of {run.workflow}{self._describe_target(run.target)}.")
        else:
            self._follower.notify(f"Run {run.id} of {run.workflow} is already doing the same work.")
        current: RunView = run
        if run.state == RunState.CANCELLED:
            current = self._resume(run, jobs or MAX_PARALLEL)
        elif not run.is_finished and (takes_over or jobs is not None) and run.max_parallel != (jobs or MAX_PARALLEL):
            with suppress(ConflictError):  # The run has just finished.
                self._client.throttle(run.id, jobs or MAX_PARALLEL)
        if detach:
            self._locks.remove(current.key)
        return StartedRun(current.id, current.key, is_new=False)

    def _resume(self, run: RunView, max_parallel: int) -> RunView:
        """Continue an interrupted run in a linked run, and return that."""
        key = self._build_key(run.id)
        definition = self._upload() if self._find_changed_packages(run) else None  # It has the new lock file.
        self._locks.hold(key)
        self._locks.remove(run.key)
        try:
            resumed = self._client.rerun(
                run.id, workflow=definition, key=key, max_parallel=max_parallel, choose=self._choose,
                reason="its command was repeated",
            )  # fmt: skip
        except ConflictError:
            self._locks.release()
            self._locks.remove(key)
            if (latest := self._client.get_status(run.id, max_tasks=0).latest_run) is None:
                raise
            self._run = self._client.get_status(latest, max_tasks=0)  # A command on another host has resumed it.
            return self._run
        self._run = resumed
        self._has_started_run = True
        self._follower.notify(f"It continues as run {resumed.id}.")
        if resumed.changes:
            self._follower.notify(f"Finished work is repeated, because {resumed.changes}.")
        return resumed

    def _submit(self, key: str, jobs: int | None, previous: RunView | None, *, force: bool, detach: bool) -> Run:
        others = self._list_runs(f"dir:{self._place}", _UNFINISHED_STATES, limit=100)
        if not detach:
            self._locks.hold(key)  # This comes first, because the command may be killed during the submission.
        tags = [*self._options.get("tags", ()), f"dir:{self._place}", WORK_TAG_PREFIX + self._work]
        tags += [] if self._workflow.function is None else [_get_version_tag()]
        # Every run gets a limit, because a run without one cannot be given one when it is resumed.
        options = {**self._options, "key": key, "tags": tags, "max_parallel": jobs or MAX_PARALLEL, "force": force}
        workflow = self._workflow
        definition = self._upload()
        if workflow.function is None:
            view = self._predict_failures(definition, previous, force=force)
            if view is not None:
                # Another run in the directory may still change the files.
                self._report_failures(view, stops=self._stops_early and not others)
            if self._follower.is_observed:
                self._announce_copies(definition, previous, force=force)
        run = self._run = self._client.submit(definition, workflow.params, **options)
        if run.new:
            self._has_started_run = True
            name = self._workflow.definition.name
            self._follower.notify(
                f"Started run {run.id} of {name}{self._describe_target(self._options.get('target'))}."
            )
            for warning in run.note.splitlines():
                self._follower.notify(f"warning: {warning}")
            if ids := [other.id for other in others if other.workflow == name]:
                self._follower.notify(f"warning: {name} is also running in this directory as {', '.join(ids[:3])}")
        return run

    def _upload(self) -> dict[str, Json]:
        return self._client.upload_workflow(
            self._workflow,
            project=self._options.get("project"),
            target=self._options.get("target"),
            on_progress=self._follower.notify,
            choose=self._choose,
        )

    def _predict_failures(
        self, definition: dict[str, Json], previous: RunView | None, *, force: bool
    ) -> DryRunView | None:
        """Return a dry run, unless it would foresee no failure. `previous` is the last run of the same work."""
        workflow = self._workflow
        predict = partial(self._client.dry_run, definition, workflow.params, **self._options)
        with suppress(ConflictError):  # The run is too large for a dry run.
            if self._host:
                # Only that host sees its files. A forced dry run looks at them without hashing any.
                view = predict(force=True)
                return predict() if view.count("fail") and not force else view
            if not self._stops_early:
                return None
            if may_stop(workflow.definition, workflow.params, previous, force=force):
                return predict(force=force)
        return None

    def _report_failures(self, view: DryRunView, *, stops: bool) -> None:
        """Refuse a run that must fail. On another host, name the other expected failures while the user is there."""
        if stops:
            raise_foreseen_stops(view)
        failing = [task for task in view.tasks if task.action == "fail" and self._host]
        for task in failing[:MAX_NAMED_FAILURES]:
            self._follower.notify(f"warning: {task.name} will fail: {task.reason}")
        if others := failing[MAX_NAMED_FAILURES:]:
            self._follower.notify(f"warning: {len(others):,} more will fail; --dry-run lists them")

    def _announce_copies(self, definition: dict[str, Json], previous: RunView | None, *, force: bool) -> None:
        """Say before a run starts how much it copies, if the jobs that are certain to run have large sources.

        The run itself counts only jobs that miss the cache, and only as fast as their inputs are hashed. Whether the
        other jobs run is not asked here, because the answer would delay the run until everything has been hashed.
        """
        workflow = self._workflow
        project = self._options.get("project")
        name = workflow.definition.name
        is_first = previous is None and not self._client.list_runs(workflow=name, limit=1, project=project).runs
        estimate_bytes = estimate_copied_sources(workflow.definition, workflow.params, with_cached=force or is_first)
        if 2 * estimate_bytes >= MIN_ANNOUNCED_BYTES:
            with suppress(ConflictError):  # The run is too large for a dry run.
                view = self._client.dry_run(definition, workflow.params, force=force, **self._options)
                self._follower.announce_copies(view.copied_bytes)

    def _cancel_abandoned(self) -> list[RunView]:
        """Request the cancellation of the directory's abandoned runs, and return them."""
        keys = self._locks.list_unlocked()
        places = sorted({key.partition("-")[0] for key in keys})
        unfinished = [run for place in places for run in self._list_runs(f"dir:{place}", _UNFINISHED_STATES, 1_000)]
        abandoned = [run for run in unfinished if run.key in keys]
        for run in abandoned:
            if run.state != RunState.CANCELLING:  # A second cancellation would also stop the `finally` tasks.
                with suppress(ConflictError):  # The run has just finished.
                    self._client.cancel(run.id, reason=INTERRUPTED)
        return abandoned

    def _retire_abandoned(self) -> None:
        """Stop the directory's abandoned runs, wait until they can no longer write to it, and remove their files."""
        keys = self._locks.list_unlocked()
        for run in self._cancel_abandoned():
            self._follower.notify(
                f"Stopping run {run.id} of {run.workflow}, which an earlier command left unfinished in this directory."
            )
            self._wait_for_end(run.id)
        for key in keys:
            self._locks.remove(key)
