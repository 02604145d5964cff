"""One real job, by the way that a worker's jobs take. It shows that nodes have the folder and the Python."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from random import SystemRandom
from typing import Final

from warrener.errors import TaskFailed
from warrener.ids import AttemptRef, new_run_id
from warrener.rules.alerts import one_line
from warrener.target import CannotTell, Ended, Job, Lost, Postponed, Started, Target
from warrener_services.cli.doctor.findings import Finding, fault, warning, well
from warrener_services.cli.screen import span

COMMAND: Final = ("/bin/sh", "-c", "uname -n")
_ABOUT: Final = "test job"
_NOTE: Final = '{"worker": "(targets check)"}'
"""No worker has this name, so none takes the job for its own."""
_LEAVE_S: Final = 30.0
_SAID: Final = 300


async def try_job(target: Target, job: Job, within_s: float, tell: Callable[[str], None]) -> Finding:
    """Run a job, and remove it again. `tell` hears what it waits for."""
    started = Started(AttemptRef(new_run_id(datetime.now(UTC), 0, SystemRandom()), 0, 1), _NOTE)
    began_s = time.monotonic()
    starting = asyncio.create_task(_start(target, started, job))
    try:
        async with asyncio.timeout(within_s):
            if isinstance(answer := await asyncio.shield(starting), Postponed):
                return warning(_ABOUT, answer.why, "try again later")
            end = await _end_of(target, started, tell)
            return await _judged(target, started, end, time.monotonic() - began_s)
    except TimeoutError:
        return warning(_ABOUT, f"it has not ended within {span(within_s)}", "try again with a longer --wait")
    except TaskFailed as error:
        return fault(_ABOUT, str(error), "mend this, then check again")
    finally:
        with suppress(OSError, TaskFailed):  # a time-out, too; the site is cleaned now and then
            async with asyncio.timeout(_LEAVE_S):
                if isinstance(await starting, Started):
                    await target.end(started, "cancelled")
                    await _end_of(target, started, lambda _: None)
                    await target.forget(started)


async def _start(target: Target, started: Started, job: Job) -> Started | Postponed:
    await target.found()  # as a worker does first; it waits until the host is reached
    return await target.start(started.ref, job, note=started.note)


async def _end_of(target: Target, started: Started, tell: Callable[[str], None]) -> Ended | Lost:
    told = ""
    while not isinstance(state := (await target.look([started], 2.0))[started.ref], Ended | Lost):
        reason = state.why if isinstance(state, CannotTell) else state.reason
        if reason and reason != told:
            tell(told := reason)
    return state


async def _judged(target: Target, started: Started, state: Ended | Lost, took_s: float) -> Finding:
    if isinstance(state, Lost):
        return fault(_ABOUT, state.why, "the nodes need the jobs' folder, and the same Python at the same path")
    pieces = await asyncio.to_thread(target.recorded(started).read, _SAID)
    printed = one_line(b"".join(piece.data for piece in pieces).decode(errors="replace"), _SAID)
    if state.exit_code or state.stopped or state.error:
        why = state.error or state.stopped or f"exit code {state.exit_code}: {printed}"
        return fault(_ABOUT, f"it has failed: {why}", "mend this, then check again")
    return well(_ABOUT, f"it ran on {printed}, and its end was seen after {span(took_s)}")
