"""The watch over the jobs of a target: one question about all of them, and an answer for each waiting attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from warrener.core.ids import AttemptRef
from warrener.targets.base import Ended, Lost, Seen, Started, State, Target

_WITHIN_S: Final = 10.0
_AFTER_TROUBLE_S: Final = 0.2
TOGETHER_S: Final = 0.01
"""Jobs that begin or end within this time share a question: each question costs as much as there are jobs."""


class Watch:
    """Reports the end of each job to the attempt that waits for it."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._jobs: dict[AttemptRef, Started] = {}
        self._ends: dict[AttemptRef, asyncio.Future[Ended | Lost]] = {}
        self._looking: asyncio.Task[None] | None = None
        self._is_asking = False
        self._waiting: dict[AttemptRef, str] = {}
        self._changes: dict[AttemptRef, asyncio.Future[None]] = {}

    def waits_for(self, job: Started) -> str | None:
        """Return what a job waits for at the target, by its last word; None if it does not wait."""
        return self._waiting.get(job.ref)

    def change_of(self, job: Started) -> asyncio.Future[None]:
        """Wait until a job waits for something else, or no longer, or has ended; for one follower of each job."""
        change = self._changes[job.ref] = asyncio.get_running_loop().create_future()
        return change

    @property
    def running(self) -> int:
        """How many jobs do not wait at the target."""
        return len(self._jobs) - len(self._waiting)

    async def end_of(self, job: Started) -> Ended | Lost:
        """Wait for the end of a job. Abandoning the wait does not touch the job."""
        return await asyncio.shield(self.ending(job))

    def ending(self, job: Started) -> asyncio.Future[Ended | Lost]:
        """Return what has the end of a job once it is known; nobody may cancel it."""
        if job.ref not in self._ends:
            self._jobs[job.ref] = job
            self._ends[job.ref] = asyncio.get_running_loop().create_future()
            if self._looking is not None and self._is_asking:
                self._looking.cancel()  # the present question leaves this job out
            if self._looking is None or self._is_asking or self._looking.done():
                self._looking = asyncio.create_task(self._look())
        return self._ends[job.ref]

    async def _look(self) -> None:
        while self._jobs:
            self._is_asking = False
            await asyncio.sleep(TOGETHER_S)
            self._is_asking = True
            states = await self._ask()
            before, self._waiting = (
                self._waiting,
                {
                    ref: state.reason
                    for ref, state in states.items()
                    if isinstance(state, Seen) and state.phase == "waiting"
                },
            )
            for ref in [ref for ref in self._changes if before.get(ref) != self._waiting.get(ref)]:
                self._tell_change(ref)
            for ref, state in states.items():
                if isinstance(state, Exception):
                    self._take(ref).set_exception(state)
                elif isinstance(state, Ended | Lost):
                    self._take(ref).set_result(state)

    async def _ask(self) -> Mapping[AttemptRef, State | Exception]:
        """Ask about all jobs; after a failure ask about each alone, so that a faulty job harms no other."""
        jobs = tuple(self._jobs.values())
        try:
            return await self._target.look(jobs, _WITHIN_S)
        except Exception:  # noqa: BLE001 - whoever waits shall hear of it
            await asyncio.sleep(_AFTER_TROUBLE_S)
            return {job.ref: await self._ask_about(job) for job in jobs}

    async def _ask_about(self, job: Started) -> State | Exception:
        try:
            return (await self._target.look((job,), 0))[job.ref]
        except Exception as error:  # noqa: BLE001
            return error

    def _tell_change(self, ref: AttemptRef) -> None:
        change = self._changes.pop(ref, None)
        if change is not None and not change.done():
            change.set_result(None)

    def _take(self, ref: AttemptRef) -> asyncio.Future[Ended | Lost]:
        del self._jobs[ref]
        self._tell_change(ref)
        return self._ends.pop(ref)
