"""The performer of jobs: from an order to a command under a runner, and from its end to an output."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, Literal, TypeVar

import structlog

from warrener.core.errors import Cause, TaskFailed, Unavailable
from warrener.core.ids import AttemptRef, BootId, WorkerName
from warrener.core.json_utils import Json
from warrener.core.kinds import Kind
from warrener.fs.site import Site
from warrener.messages.dispatches import Order
from warrener.messages.reports import WholeLog
from warrener.messages.usage import Asked, Used
from warrener.runtime.crash_points import crash_point
from warrener.scheduling.progress import Reached
from warrener.targets.base import (
    NEVER_BEGAN,
    Ended,
    Job,
    Leased,
    Lost,
    OutOfReach,
    Postponed,
    Recorded,
    Started,
    Target,
)
from warrener.worker.attempt_runner import unheard
from warrener.worker.executor import Assignment
from warrener.workflow.spec.data import CACHED_VARIABLE
from warrener.workflow.spec.kinds import JobSection
from warrener_services.job_submission.cache_attempts import Errands
from warrener_services.job_submission.file_stager import Carried
from warrener_services.job_submission.launch import clean_surroundings, make_job, with_reason
from warrener_services.job_submission.logs import JobLog, WholeLogs
from warrener_services.job_submission.outcome import decide, output_of
from warrener_services.job_submission.poller import Watch
from warrener_services.job_submission.progress import JobProgress, tell_wait
from warrener_services.job_submission.redaction import Redaction

log = structlog.get_logger(__name__)

T = TypeVar("T")
LOOK_S = 0.3
"""How often the streams of a running job are looked at for its live log."""
AT_ONCE = 100
"""With more running jobs than these, each is looked at less often, so that the looks cost no more."""
MOST_STARTS = 1000
"""So many new jobs are on their way to the target at a time: two full arrays. A start takes more memory than a wait,
on both hosts, and Python gives little of it back."""
_MOST_MADE = 100
_NO_JOB = Job((), Path())
_NO_SECRETS = Redaction(())


class JobPerformer:
    """Performs tasks of the kind `job` on one target.

    `worker` stands in each note: workers of one site share the folder of attempts, and each recovers its own.
    `carried` is needed if jobs or their runs have their folders elsewhere than at the site of this worker.
    Jobs at this site get PATH, HOME, LANG and TMPDIR of this program; jobs elsewhere get those of their host.
    """

    kind = Kind.JOB

    def __init__(
        self,
        target: Target,
        secrets_folder: Path,
        *,
        site: Site,
        worker: WorkerName,
        carried: Carried | None = None,
        keep_logs: Callable[[], timedelta] = lambda: timedelta(days=1),
    ) -> None:
        self._target = target
        self.leased = isinstance(target, Leased)
        self._watch = Watch(target)
        self._carried = carried or Carried(target, site)
        runs = self._carried.there
        self._secrets = secrets_folder
        self._site, self._runs = site, runs
        self._worker, self._errands = worker, Errands(site)
        self._surroundings = clean_surroundings() if runs is None else {}
        self._started: dict[AttemptRef, Started] = {}
        self._redactions: dict[AttemptRef, Redaction] = {}
        self._starts, self._making = asyncio.Semaphore(MOST_STARTS), asyncio.Semaphore(_MOST_MADE)
        self._whole_logs = WholeLogs(site.printed, keep_logs)
        self._readers = None if runs is None else ThreadPoolExecutor(thread_name_prefix="reading")
        """Readers of another host may wait for a login, which needs one of the common threads."""

    async def perform(self, assignment: Assignment) -> Json:
        try:
            if "errand" in assignment.order.body:
                return await self._errands.run(assignment.order)
            return await self._perform(assignment)
        except BaseException as error:
            if assignment.stop is not None or not isinstance(error, asyncio.CancelledError):
                await _uninterrupted(self._carried.undo(assignment.order))
            raise

    async def _perform(self, assignment: Assignment) -> Json:
        assignment.remark = assignment.site.remark(assignment.order.run)
        assignment.runs_since_s = float("inf")  # its files take their time
        job = await self._prepare(assignment)
        redaction = Redaction(job.secrets.values()) if job.secrets else _NO_SECRETS
        assignment.redact = redaction.message
        section = assignment.section(JobSection)
        if section.names_files and assignment.ref not in self._started:
            await self._carried.bring(assignment.order, section.inputs, partial(tell_wait, assignment), section.code)
            crash_point("worker.filled")
        elif assignment.ref not in self._started:
            await self._carried.bring_code(assignment.order, section, partial(tell_wait, assignment))
        self._redactions[assignment.ref] = redaction
        del section  # thousands may wait at their target for days
        started = await self._start(assignment, job)
        crash_point("worker.started")
        assignment.runs_since_s = asyncio.get_running_loop().time()
        job = replace(_NO_JOB, timeout_s=job.timeout_s, resources=job.resources)  # its end needs no more
        recorded = self._target.recorded(started)
        printed = JobLog(recorded, assignment, redaction)
        progress = JobProgress(recorded, assignment, redaction, self._readers)
        try:
            _heed_stop(assignment)
            ended = await self._follow(started, printed, progress)
        except asyncio.CancelledError:
            if assignment.stop is None:
                raise
            ended = await _uninterrupted(self._end(started, assignment.stop))
            if ended == NEVER_BEGAN:
                progress.wait_for(None)
            else:
                await _uninterrupted(self._finish(started, printed, progress))
            assignment.used = _used(ended, job)
            if isinstance(ended, Lost) or ended.stopped is not None or ended.error is not None:
                raise
            # The job had ended by itself, perhaps while this host slept: its end is reported in any case.
        except Exception:
            await _uninterrupted(self._end(started, "not yours"))  # a job that is reported as failed must not run on
            raise
        reading = partial(_output, assignment, job, ended, recorded, printed.last_lines, redaction=redaction)
        output = await _despite_stop(assignment, progress.patiently(reading))
        assignment.runs_since_s = float("inf")
        if (section := assignment.section(JobSection)).names_files:
            await self._hand_over(assignment, section.outputs)
        return output

    async def _hand_over(self, assignment: Assignment, outputs: Sequence[str]) -> None:
        order, came_to = assignment.order, assignment.progress
        await self._carried.fetch(order, outputs)
        if order.run_site is None:
            await _uninterrupted(self._carried.hand_over(order, outputs))
            if outputs and CACHED_VARIABLE in order.body.get("env", ()):
                await self._errands.mark(order, outputs)
        elif outputs:
            _heed_stop(assignment)  # no second one would end a wait for that site
            await self._carried.deliver(order, outputs, partial(tell_wait, assignment))
            assignment.progress = came_to or Reached(None, "", 0.0)  # without one, the last words would stay

    async def extended(self, assignment: Assignment) -> None:
        started = self._started.get(assignment.ref)
        if started is not None and isinstance(self._target, Leased):
            await self._target.extend(started, _lease_of(assignment))

    async def recover(self) -> Sequence[Assignment]:
        kept: list[Assignment] = []
        left = [started for started in await self._target.found() if _is_of(self._worker, started)]
        states = await self._target.look(left, 0) if left else {}
        for started in left:
            if isinstance(states[started.ref], Lost):  # the next heartbeat will prove that
                log.warning("a job died with the worker, as when a host is restarted", attempt=str(started.ref))
                await self._forget(started)
                continue
            try:
                kept.append(self._assignment(started))
                self._started[started.ref] = started
            except (ValueError, KeyError, TypeError, RecursionError) as error:
                await self._give_up(started, error)
        await self._carried.recover(self._started)
        return kept

    async def _give_up(self, started: Started, error: Exception) -> None:
        """End a job whose note is damaged. Its end could not be reported, so it is placed anew."""
        log.warning(
            "ended a job that an earlier life left: its note cannot be read", attempt=str(started.ref), error=str(error)
        )
        await self._end(started, "not yours")
        await self._forget(started)

    async def whole_log(self, ref: AttemptRef, start: int) -> WholeLog | None:
        started = self._started.get(ref)
        if start == 0 and started is not None and ref in self._redactions:
            await self._keep_log(started)  # as far as possible: the job may still run
        return await asyncio.to_thread(self._whole_logs.page, ref, start)

    async def forget(self, ref: AttemptRef) -> None:
        self._redactions.pop(ref, None)
        await self._forget(self._started.pop(ref, Started(ref, "")))  # inputs may be there without a start

    async def _forget(self, started: Started) -> None:
        await self._target.forget(started)
        await self._carried.forget(started.ref)

    async def _prepare(self, assignment: Assignment) -> Job:
        """Put the job together. If that fails, end a job that an earlier life left."""
        left = self._started.get(assignment.ref)
        order = assignment.order
        folder = (self._runs or assignment.site).run_folder(order.run, order.project)
        try:
            section = assignment.section(JobSection)
            if self._runs is not None:
                _refuse_what_is_here(section)
            elif section.environment is not None and left is None:
                await asyncio.to_thread(_refuse_missing, section.environment.path)
            making = self._make(order, section, folder)
            job = await (making if left is None else _despite_stop(assignment, making))
            return replace(job, folder=self._carried.folder_of(order.ref)) if section.names_files else job
        except TaskFailed:
            if left is not None:
                await _uninterrupted(self._end(left, assignment.stop or "not yours"))
            raise

    async def _make(self, order: Order, section: JobSection, folder: Path) -> Job:
        async with self._making:
            return await asyncio.to_thread(make_job, order, section, folder, self._surroundings, self._secrets)

    async def _start(self, assignment: Assignment, job: Job) -> Started:
        """Start, or join, the job, as soon as the target takes it."""
        try:
            if assignment.ref in self._started:
                _heed_stop(assignment)
            while isinstance(begun := await self._begin_in_turn(assignment, job), Postponed):
                log.info("a job waits for its target", attempt=str(assignment.ref), reason=begun.why)
                tell_wait(assignment, begun.why, down=isinstance(begun, OutOfReach))
                await asyncio.sleep(begun.again_s)
            if assignment.progress is not None and assignment.progress.down:
                tell_wait(assignment, "")
        except asyncio.CancelledError:
            if assignment.stop is None or assignment.ref not in self._started:
                raise
        return self._started[assignment.ref]  # also one that is to stop: it may run, or have ended by itself

    async def _begin_in_turn(self, assignment: Assignment, job: Job) -> Started | Postponed:
        """Let a new job wait for its turn. A job of an earlier life may be running, and goes first."""
        async with contextlib.nullcontext() if assignment.ref in self._started else self._starts:
            return await self._begin(assignment, job)

    async def _begin(self, assignment: Assignment, job: Job) -> Started | Postponed:
        """Ask the target to take the job. A cancellation waits until the answer is known."""
        job = replace(job, lease_until_s=_lease_of(assignment))
        starting = asyncio.ensure_future(self._target.start(assignment.ref, job, note=self._note(assignment)))
        try:
            started = await asyncio.shield(starting)
        except asyncio.CancelledError:
            with contextlib.suppress(TaskFailed):  # then no job runs
                started = await _uninterrupted(starting)
                if isinstance(started, Started):
                    self._started[assignment.ref] = started
            raise
        if isinstance(started, Started):
            self._started[assignment.ref] = started
            if _lease_of(assignment) != job.lease_until_s:  # the lease moved meanwhile
                await self.extended(assignment)
        return started

    async def _follow(self, started: Started, printed: JobLog, progress: JobProgress) -> Ended | Lost:
        ending = self._watch.ending(started)
        while not ending.done():
            why = self._watch.waits_for(started)
            progress.wait_for(why)
            if why is not None:  # it prints nothing
                await self._watch.change_of(started)
                continue
            await asyncio.wait({ending}, timeout=LOOK_S * max(1.0, self._watch.running / AT_ONCE))
            if not ending.done():
                await _read(printed, progress)
        await self._finish(started, printed, progress)
        return ending.result()

    async def _finish(self, started: Started, printed: JobLog, progress: JobProgress) -> None:
        """Hand on the rest of the log, and keep all of it if it is too long for the store."""
        await _read(printed, progress, ended=True)
        if printed.long:
            await self._keep_log(started)

    async def _keep_log(self, started: Started) -> None:
        recorded, redaction = self._target.recorded(started), self._redactions[started.ref]
        try:
            keep = partial(self._whole_logs.keep, started.ref, recorded, redaction)
            await asyncio.get_running_loop().run_in_executor(self._readers, keep)
        except (OSError, Unavailable) as error:
            log.warning("the whole log of a job cannot be kept", attempt=str(started.ref), error=str(error))

    async def _end(self, started: Started, reason: Literal["cancelled", "not yours"]) -> Ended | Lost:
        await self._target.end(started, reason)
        return await self._watch.end_of(started)

    def _note(self, assignment: Assignment) -> str:
        return json.dumps(
            {
                "worker": self._worker,
                "boot": assignment.boot,
                "token": assignment.token,
                "order": assignment.order.model_dump(mode="json", exclude_defaults=True),
            }
        )

    def _assignment(self, started: Started) -> Assignment:
        """Read the note of an attempt; raises ValueError, KeyError, TypeError or RecursionError if it is damaged."""
        note = json.loads(started.note)
        return Assignment(
            order=Order.model_validate(note["order"]),
            site=self._site,
            token=note["token"],
            boot=BootId(note["boot"]),
            lease_until_s=started.lease_until_s,
            log=unheard,  # the worker replaces it by its own
        )


def _output(
    assignment: Assignment, job: Job, ended: Ended | Lost, recorded: Recorded, last_lines: str, *, redaction: Redaction
) -> Json:
    """Return the output of a job that is over, and note its exits and its usage. Raises TaskFailed if it failed."""
    section, part = assignment.section(JobSection), None
    if isinstance(ended, Ended):
        saves = section.checkpoint
        if saves is not None and ended.exit_code == saves.exit and ended.stopped == "timeout":
            ended = replace(ended, stopped=None)  # it has saved its state in time, and asks to be continued
        if section.setup is not None:
            ended, last_lines = with_reason(ended, last_lines)
        if ended.parts:
            ended, part, assignment.exits = decide(ended, section)
    assignment.used = _used(ended, job)
    return output_of(
        ended, recorded, last_lines, redaction, timeout_s=job.timeout_s, part=part, resources=job.resources
    )


async def _read(printed: JobLog, progress: JobProgress, *, ended: bool = False) -> None:
    """Take what a job has said since the last time. One thread waits for both."""

    def read() -> None:
        printed.read(ended=ended)
        progress.read(ended=ended)

    await progress.patiently(read)
    printed.hand_on()
    progress.hand_on()


def _refuse_what_is_here(section: JobSection) -> None:
    """Refuse a job on another host if it needs folders of this one."""
    if section.environment is not None:
        says = "environments are not built on hosts behind SSH; name a `program` of the target, or one that it has"
        raise TaskFailed(Cause.REFUSED, says)


def _refuse_missing(environment: str) -> None:
    """Refuse a job whose environment is not here: it would run with the programs of its host."""
    if not Path(environment).is_dir():
        says = "it was removed, or built at another site; `site` says where an env task works"
        raise TaskFailed(Cause.REFUSED, f"its environment {environment} is not on this host: {says}")


def _used(ended: Ended | Lost, job: Job) -> Used | None:
    """Return what a job has used, beside what it asked for; None if nobody has measured it."""
    if isinstance(ended, Lost) or ended.used is None:
        return None
    return Used(**ended.used._asdict(), asked=Asked(**job.resources._asdict()))


def _heed_stop(assignment: Assignment) -> None:
    """Raise the cancellation of a stop that came during the start of its job."""
    if assignment.stop is not None:
        raise asyncio.CancelledError


def _is_of(worker: WorkerName, started: Started) -> bool:
    """Tell whether a worker wrote a note; an unreadable one on this host counts as its own."""
    try:
        note = json.loads(started.note)
    except (ValueError, RecursionError):
        begins, _, rest = started.note.partition('{"worker": "')
        return rest.startswith(f'{worker}"') if rest and not begins else bool(started.lease_until_s)
    return isinstance(note, dict) and note.get("worker") == worker


def _lease_of(assignment: Assignment) -> float:
    if assignment.lease_until_s is None or assignment.order.on_lost != "retry":
        return float("inf")  # no copy follows, so the job runs on without its worker
    return assignment.lease_until_s


async def _despite_stop(assignment: Assignment, work: Coroutine[Any, Any, T]) -> T:
    """Do short work to its end also when a stop comes; a worker that ends interrupts it."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        if assignment.stop is None:
            task.cancel()
            raise
        return await _uninterrupted(task)


async def _uninterrupted(work: Coroutine[Any, Any, T] | asyncio.Future[T]) -> T:
    """Wait for work to its end, however often this is cancelled; the caller raises CancelledError after."""
    task = asyncio.ensure_future(work)
    while not task.done():
        try:
            await asyncio.wait({task})
        except asyncio.CancelledError:
            continue
    return task.result()
