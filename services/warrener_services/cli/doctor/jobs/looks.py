"""The looks at the place of the jobs. They come one after another by one login, as hosts ban those who log in often."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial

from warrener.client.on_asyncio import AsyncClient
from warrener.errors import Unavailable, WarrenerError
from warrener.files.regular import read_regular
from warrener.files.site import ID_FILE
from warrener.lanes import HERE
from warrener.settings import Settings
from warrener.target import Job
from warrener.workflows.targets_file.described import NOTHING, Described, TargetFields, read_described
from warrener_services.cli.doctor.findings import Condition, Finding, fault, unused, warning, well
from warrener_services.cli.screen import say_aside
from warrener_services.job_submission.guests.other_site import OtherSite
from warrener_services.job_submission.place import JobsPlace

from .host import judge_accounts, judge_host, judge_keeper, try_programs
from .one_job import COMMAND, try_job
from .slurm import ask_slurm, try_options
from .visit import SURVEY, Visit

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
