"""The looks at the place of the jobs. They come one after another by one login, as hosts ban those who log in often.

The host of the jobs: its folder, its clock, its keeper, and what the targets file promises of it.

One real job, by the way that a worker's jobs take. It shows that nodes have the folder and the Python.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Final

from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import TaskFailed, Unavailable, WarrenerError
from warrener.core.ids import AttemptRef, new_run_id
from warrener.core.sizes import size_text
from warrener.core.task_queues import HERE
from warrener.fs.safe_io import read_regular
from warrener.fs.site import ID_FILE
from warrener.scheduling.alerts import one_line
from warrener.targets.base import CannotTell, Ended, Job, Lost, Postponed, Started, Target, Words
from warrener.targets.remote.diagnostics import HostFacts
from warrener.worker.failover import KeepersWords
from warrener.workflow.spec.kinds import SetupSection
from warrener.workflow.targets_config import NOTHING, Described, TargetFields, read_described
from warrener_services.cli.doctor.findings import Condition, Finding, fault, unused, warning, well
from warrener_services.cli.doctor.targets.probe import SURVEY, Visit, complaint
from warrener_services.cli.doctor.targets.slurm import ask_slurm, try_options
from warrener_services.cli.formatting.terminal import say_aside, span
from warrener_services.job_submission.launch import behind
from warrener_services.job_submission.remote_site import OtherSite
from warrener_services.job_submission.target_factory import JobsPlace

_FEW_BYTES: Final = 10**9
_FEW_FILES: Final = 10_000
_SKEW_S: Final = 60.0
_IS_THERE: Final = 'test -x "$(type -P "$0")" || { echo "there is no command $0" >&2; exit 1; }'


def judge_host(facts: HostFacts, root: Path, now_s: float) -> Iterator[Finding]:
    """Judge the folder of the jobs, and the clock there."""
    about = "jobs' folder"
    files = "" if facts.free_files is None else f", for {facts.free_files:,} more files"
    room = f"{root} has {size_text(facts.free_bytes)} free{files}; a quota may allow less"
    is_tight = facts.free_bytes < _FEW_BYTES or (facts.free_files is not None and facts.free_files < _FEW_FILES)
    yield warning(about, room, "make room: `warrener targets clean`") if is_tight else well(about, room)
    if not facts.has_links:
        says = "its file system has no hard links, which keep a job from running twice"
        yield fault(about, says, "choose a folder on another file system")
    if not facts.is_private:
        yield warning(about, "other accounts there can enter it", f"chmod 700 {root}")
    if abs(skew_s := facts.now_s - now_s) > _SKEW_S:
        says = f"it is {abs(skew_s):,.0f} s {'ahead of' if skew_s > 0 else 'behind'} ours; no decision rests on it"
        yield warning("clock there", says, "mind that when you compare logs")


def judge_keeper(name: str, words: Words) -> Finding:
    """Say which worker looks after the jobs."""
    about = "keeper"
    if not words.token:
        return unused(about, f"no worker {name} has been at work there yet")
    said = KeepersWords.read(words.said)
    if words.silent_s < said.lease_s and not said.left:
        return well(about, f"worker {name} on {said.host} looks after the jobs")
    silent = f"nobody has looked after the jobs of {name} for {span(words.silent_s)}; they go on"
    return warning(about, silent, f"start a worker {name}, on {said.host} or another host")


def judge_accounts(described: Described, settings: Settings) -> Iterator[Finding]:
    """Say for each target whose accounts its jobs have, and whether a worker with these settings gets any."""
    about = "accounts"
    for name, target in described.targets.items():
        if target.accounts:
            says = f"jobs on {name} run under their owners' accounts, and owners are only claimed"
            yield warning(about, says, "give the gateway's token, and rights to submit by AMQP, to admins only")
        else:
            yield well(about, f"all jobs on {name} run under one account, and can read one another's files")
        if name == settings.target and settings.account not in (target.accounts.values() or ("",)):
            mend = "set WARRENER_ACCOUNT to one of its `accounts`" if target.accounts else "unset WARRENER_ACCOUNT"
            yield fault(about, f"a worker with these settings gets no job of {name}", mend)


async def try_programs(visit: Visit, name: str, target: TargetFields, described: Described) -> AsyncIterator[Finding]:
    """Run the `init` lines of a target, and look for each of its programs behind its modules."""
    if target.init:
        answer = await visit.run(behind(SetupSection(init=target.init), ["true"]))
        mend = f"correct targets.{name}.init in the targets file"
        yield well("init", "each line succeeds") if answer.code == 0 else fault("init", complaint(answer), mend)
    for program, places in described.programs.items():
        if (there := places.get(name)) is not None:
            setup = SetupSection(init=target.init, modules=there.modules)
            answer = await visit.run(behind(setup, ["bash", "-c", _IS_THERE, there.argv[0]]))
            if answer.code == 0:
                yield well("program", f"{program} is there")
            else:
                mend = f"correct programs.{program}.{name} in the targets file, unless only the nodes have it"
                if "module: command not found" in answer.err:
                    mend = f"jobs have no login shell: add `source /etc/profile` to targets.{name}.init"
                yield fault("program", f"{program}: {complaint(answer)}", mend)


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


ABOUT = "host of the jobs"
_TEST_JOB_S = 60.0
_SITE_S = 25.0

_Further = Callable[[Visit], AsyncIterator[Finding]]


async def look(settings: Settings) -> list[Finding]:
    """Look at the host and at its batch system."""
    if not settings.jobs_at and not settings.batch_system:
        return [unused(ABOUT, "it is that of their worker, without a batch system"), *await _other_sites(settings)]
    return [finding async for finding in _visited(settings, None)]


async def look_at_accounts(settings: Settings) -> list[Finding]:
    """Say under whose accounts jobs run."""
    try:
        return list(judge_accounts(await _described(settings), settings))
    except WarrenerError:
        return []  # that is a finding about the gateway


def check(settings: Settings, *, job_within_s: float | None) -> AsyncIterator[Finding]:
    """Look as the doctor does, then try what the targets file says; with a time for it, run a job, too."""
    return _visited(settings, partial(_tried, job_within_s=job_within_s))


async def _visited(settings: Settings, further: _Further | None) -> AsyncIterator[Finding]:
    """Yield the findings of one visit. The further looks are left out behind a fault, which they would only repeat."""
    for finding in await _other_sites(settings):
        yield finding
    async with JobsPlace(settings) as place:
        try:
            channel = await place.way(program=SURVEY)() if settings.jobs_at else None
            with closing(Visit(place, channel)) as visit:
                is_sound = True
                async for finding in _seen(visit, channel.noise_bytes if channel else 0):
                    is_sound &= finding.health is not Condition.FAULT
                    yield finding
                if further is not None and is_sound:
                    async for finding in further(visit):
                        yield finding
        except Unavailable as error:
            yield fault(ABOUT, str(error), "see docs/operating/clusters.md")
        except OSError as error:
            yield fault(ABOUT, str(error), f"let our user write to {place.site.root}, or make room there")


async def _other_sites(settings: Settings) -> list[Finding]:
    async with JobsPlace(settings) as place:
        return await asyncio.gather(*(_other_site(site, settings) for site in place.other_sites.values()))


async def _other_site(site: OtherSite, settings: Settings) -> Finding:
    about, mend = f"site {site.name}", "see WARRENER_OTHER_SITES in docs/operating/sites.md"
    try:
        found = await asyncio.wait_for(site.folder_id(), _SITE_S)
    except (WarrenerError, OSError) as error:
        return fault(about, str(error) or "it gives no answer", mend)
    with suppress(OSError):
        if read_regular(settings.site_folder / ID_FILE, 100).strip() == found.encode():
            return fault(about, "the way leads to this worker's own folder", mend)
    return well(about, f"the way leads to the folder of a site; its workers must have WARRENER_SITE={site.name}")


async def _seen(visit: Visit, noise_bytes: int) -> AsyncIterator[Finding]:
    place, settings = visit.place, visit.place.settings
    facts, asked_s = await visit.facts(), time.time()
    words = await visit.keeper()
    where = f"{settings.jobs_at} answers in {(time.time() - asked_s) * 1000:.0f} ms" if settings.jobs_at else "this one"
    yield well(ABOUT, f"{where}; jobs run as {facts.user}, under Python {facts.python}")
    if noise_bytes:
        says = f"its start files print {noise_bytes:,} bytes. Jobs do not mind, but that breaks SFTP on many hosts"
        yield warning("login shell", says, "let them print only in interactive shells")
    for finding in judge_host(facts, place.site.root, asked_s):
        yield finding
    if settings.jobs_at or settings.batch_system:
        yield judge_keeper(place.worker, words)
    if settings.batch_system:
        async for finding in ask_slurm(visit, facts.uid):
            yield finding


async def _tried(visit: Visit, *, job_within_s: float | None) -> AsyncIterator[Finding]:
    place, settings = visit.place, visit.place.settings
    if settings.jobs_at:
        yield await _second_session(place)
    name, described = settings.target or HERE, NOTHING
    try:
        described = await _described(settings)
    except WarrenerError as error:
        yield unused("targets file", f"its options and programs were not tried: {error}")
    if (target := described.target(name)) is None:
        yield fault("targets file", f"it has no target {name}, so no job can name it", "add it, and apply the file")
        target = TargetFields()
    for finding in judge_accounts(Described(targets={name: target}) if described else NOTHING, settings):
        yield finding
    time_s = target.defaults.time.total_seconds() if target.defaults.time else None
    usual = Job(COMMAND, place.site.root, timeout_s=time_s, resources=target.defaults.resources())
    if settings.batch_system:
        async for finding in try_options(visit, usual, target.options):
            yield finding
    elif target.options or max(target.largest.nodes or 1, target.largest.tasks or 1) > 1:
        says = f"it offers options, nodes or tasks on {name}, and this worker has no batch system"
        yield fault("targets file", says, "set WARRENER_BATCH_SYSTEM, or take them out of the file")
    async for finding in try_programs(visit, name, target, described):
        yield finding
    if job_within_s is not None:
        visit.close()  # its session may be the only one
        runs_on, _ = await place.target()
        yield await try_job(runs_on, replace(usual, timeout_s=_TEST_JOB_S), job_within_s, say_aside)


async def _second_session(place: JobsPlace) -> Finding:
    try:
        (await place.way(program=SURVEY)()).close()
    except Unavailable:
        says = "a connection gets only one, so the worker cannot clean up there beside its jobs"
        return warning("sessions", says, "run `warrener targets clean` now and then, or ask for MaxSessions 2")
    return well("sessions", "a connection gets the two that a worker needs")


async def _described(settings: Settings) -> Described:
    async with AsyncClient(settings.gateway_url, token=settings.token, patience_s=0) as client:
        return read_described((await client.targets()).file)
