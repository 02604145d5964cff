"""Check the target on which jobs run.

The checks cover the host's job directory, its clock, the active worker, and whether the host provides what the targets
file declares. An optional test job is started in the same way as a worker's jobs, which shows that the compute nodes
have the job directory and Python.

The checks run sequentially over a single login, because hosts ban clients that log in too often.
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
from warrener.core.errors import TaskFailedError, UnavailableError, WarrenerError
from warrener.core.findings import CheckStatus, Finding, fault, ok, skipped, warning
from warrener.core.ids import AttemptRef, new_run_id
from warrener.core.sizes import format_size
from warrener.core.task_queues import LOCAL_TARGET
from warrener.fs.safe_io import read_regular_file
from warrener.fs.site import SITE_ID_FILE
from warrener.scheduling.alerts import to_single_line
from warrener.targets.base import ActiveWorkerRecord, Job, JobFinished, JobHandle, JobLost, JobPostponed, Target
from warrener.worker.failover import ActiveWorkerState
from warrener.workflow.spec.kinds import SetupSpec
from warrener.workflow.targets_config import EMPTY_TARGETS_CONFIG, TargetsConfig, TargetSpec, parse_targets_config
from warrener_plugins.hpc.probe import PROBE_MODULE, TargetProbe, format_command_error
from warrener_plugins.hpc.remote.diagnostics import HostDiagnostics
from warrener_plugins.hpc.remote.site_client import RemoteSiteClient
from warrener_plugins.hpc.slurm_checks import check_slurm, check_slurm_options
from warrener_services.cli.formatting.terminal import format_duration, print_stderr
from warrener_services.job_submission.factory import TargetFactory
from warrener_services.job_submission.launch import wrap_with_setup

_MIN_FREE_BYTES: Final = 10**9
_MIN_FREE_FILES: Final = 10_000
_MAX_CLOCK_SKEW_S: Final = 60.0
_COMMAND_EXISTS_SCRIPT: Final = 'test -x "$(type -P "$0")" || { echo "there is no command $0" >&2; exit 1; }'


def evaluate_host(facts: HostDiagnostics, root: Path, now_s: float) -> Iterator[Finding]:
    """Yield the findings for the job directory and the clock of the target's host."""
    subject = "job directory"
    files = "" if facts.free_files is None else f", with room for {facts.free_files:,} more files"
    space = f"{root} has {format_size(facts.free_bytes)} free{files}; a quota may allow less"
    is_tight = facts.free_bytes < _MIN_FREE_BYTES or (
        facts.free_files is not None and facts.free_files < _MIN_FREE_FILES
    )
    yield warning(subject, space, "free disk space: `warrener admin targets clean`") if is_tight else ok(subject, space)
    if not facts.has_links:
        message = "its file system does not support hard links, which prevent a job from running twice"
        yield fault(subject, message, "choose a directory on another file system")
    if not facts.is_private:
        yield warning(subject, "other users on that host can access it", f"chmod 700 {root}")
    if abs(skew_s := facts.now_s - now_s) > _MAX_CLOCK_SKEW_S:
        message = (
            f"the target's clock is {abs(skew_s):,.0f} s {'ahead of' if skew_s > 0 else 'behind'} this "
            "host's; Warrener does not depend on it"
        )
        yield warning("target clock", message, "allow for this when you compare logs")


def evaluate_active_worker(name: str, lease: ActiveWorkerRecord) -> Finding:
    """Report which worker is currently the active one for the target's jobs."""
    subject = "active worker"
    if not lease.token:
        return skipped(subject, f"no worker {name} has used this target yet")
    holder = ActiveWorkerState.parse(lease.payload)
    if lease.age_s < holder.lease_s and not holder.released:
        return ok(subject, f"worker {name} on {holder.host} is monitoring the jobs")
    silent = f"no worker has monitored the jobs of {name} for {format_duration(lease.age_s)}; they keep running"
    return warning(subject, silent, f"start a worker {name}, on {holder.host} or another host")


def evaluate_accounts(targets_config: TargetsConfig, settings: Settings) -> Iterator[Finding]:
    """Report the accounts under which each target's jobs run, and whether this worker would receive any jobs."""
    subject = "accounts"
    for name, target in targets_config.targets.items():
        if target.accounts:
            message = f"jobs on {name} run under their owners' accounts, but owner names are not verified"
            yield warning(
                subject, message, "give the gateway's token and the right to submit over AMQP only to administrators"
            )
        else:
            yield ok(subject, f"all jobs on {name} run under one account, and can read one another's files")
        if name == settings.target and settings.account not in (target.accounts.values() or ("",)):
            remedy = "set WARRENER_ACCOUNT to one of its `accounts`" if target.accounts else "unset WARRENER_ACCOUNT"
            yield fault(subject, f"a worker with these settings would receive no jobs for {name}", remedy)


async def check_applications(
    probe: TargetProbe, name: str, target: TargetSpec, targets_config: TargetsConfig
) -> AsyncIterator[Finding]:
    """Run a target's `init` lines, and check that each of its applications exists once its modules are loaded."""
    if target.init:
        result = await probe.run(wrap_with_setup(SetupSpec(init=target.init), ["true"]))
        remedy = f"correct targets.{name}.init in the targets file"
        yield (
            ok("init", "each line succeeds")
            if result.code == 0
            else fault("init", format_command_error(result), remedy)
        )
    for application, places in targets_config.applications.items():
        if (installed := places.get(name)) is not None:
            setup = SetupSpec(init=target.init, modules=installed.modules)
            result = await probe.run(wrap_with_setup(setup, ["bash", "-c", _COMMAND_EXISTS_SCRIPT, installed.argv[0]]))
            if result.code == 0:
                yield ok("application", f"{application} is installed")
            else:
                remedy = (
                    f"correct applications.{application}.{name} in the targets file, "
                    "unless it is installed only on the compute nodes"
                )
                if "module: command not found" in result.stderr:
                    remedy = f"jobs have no login shell: add `source /etc/profile` to targets.{name}.init"
                yield fault("application", f"{application}: {format_command_error(result)}", remedy)


TEST_JOB_COMMAND: Final = ("/bin/sh", "-c", "uname -n")
_TEST_JOB_SUBJECT: Final = "test job"
_TEST_JOB_METADATA: Final = '{"worker": "(targets check)"}'
"""No worker has this name, so no worker adopts the test job."""
_CLEANUP_TIMEOUT_S: Final = 30.0
_MAX_OUTPUT_CHARS: Final = 300


async def run_test_job(target: Target, job: Job, timeout_s: float, on_wait: Callable[[str], None]) -> Finding:
    """Run a test job and then clean it up. `on_wait` is called with each new reason why the job is waiting."""
    started = JobHandle(AttemptRef(new_run_id(datetime.now(UTC), 0, SystemRandom()), 0, 1), _TEST_JOB_METADATA)
    began_s = time.monotonic()
    starting = asyncio.create_task(_start_test_job(target, started, job))
    try:
        async with asyncio.timeout(timeout_s):
            if isinstance(result := await asyncio.shield(starting), JobPostponed):
                return warning(_TEST_JOB_SUBJECT, result.reason, "try again later")
            end = await _wait_for_test_job(target, started, on_wait)
            return await _evaluate_test_job(target, started, end, time.monotonic() - began_s)
    except TimeoutError:
        return warning(
            _TEST_JOB_SUBJECT,
            f"it did not finish within {format_duration(timeout_s)}",
            "try again with a longer --wait",
        )
    except TaskFailedError as error:
        return fault(_TEST_JOB_SUBJECT, str(error), "fix this, then check again")
    finally:
        # `OSError` includes timeouts. The site's periodic cleanup removes anything left behind.
        with suppress(OSError, TaskFailedError):
            async with asyncio.timeout(_CLEANUP_TIMEOUT_S):
                if isinstance(await starting, JobHandle):
                    await target.kill(started, "cancelled")
                    await _wait_for_test_job(target, started, lambda _: None)
                    await target.clean_up(started)


async def _start_test_job(target: Target, started: JobHandle, job: Job) -> JobHandle | JobPostponed:
    await target.list_jobs()  # Like a worker, do this first. It waits until the host is reachable.
    return await target.start(started.ref, job, metadata=started.metadata)


async def _wait_for_test_job(
    target: Target, started: JobHandle, on_wait: Callable[[str], None]
) -> JobFinished | JobLost:
    last_reason = ""
    while not isinstance(state := (await target.poll([started], 2.0))[started.ref], JobFinished | JobLost):
        if state.reason and state.reason != last_reason:
            on_wait(last_reason := state.reason)
    return state


async def _evaluate_test_job(
    target: Target, started: JobHandle, state: JobFinished | JobLost, took_s: float
) -> Finding:
    if isinstance(state, JobLost):
        return fault(
            _TEST_JOB_SUBJECT,
            state.reason,
            "the compute nodes need the job directory, and the same Python at the same path",
        )
    chunks = await asyncio.to_thread(target.open_output(started).read, _MAX_OUTPUT_CHARS)
    printed = to_single_line(b"".join(chunk.data for chunk in chunks).decode(errors="replace"), _MAX_OUTPUT_CHARS)
    if state.exit_code or state.stop_reason or state.error:
        reason = state.error or state.stop_reason or f"exit code {state.exit_code}: {printed}"
        return fault(_TEST_JOB_SUBJECT, f"it failed: {reason}", "fix this, then check again")
    return ok(_TEST_JOB_SUBJECT, f"it ran on {printed} and finished after {format_duration(took_s)}")


TARGET_SUBJECT = "job host"
_TEST_JOB_TIMEOUT_S = 60.0
_SITE_TIMEOUT_S = 25.0

_ExtraChecks = Callable[[TargetProbe], AsyncIterator[Finding]]


async def check_target_host(settings: Settings) -> list[Finding]:
    """Run the basic checks on the target's host and its batch system."""
    if not settings.target_url and not settings.batch_system:
        return [
            skipped(TARGET_SUBJECT, "jobs run on their worker's host, without a batch system"),
            *await _check_other_sites(settings),
        ]
    return [finding async for finding in _run_target_checks(settings, None)]


async def check_accounts(settings: Settings) -> list[Finding]:
    """Report the accounts under which jobs run."""
    try:
        return list(evaluate_accounts(await _fetch_targets_config(settings), settings))
    except WarrenerError:
        return []  # The gateway check reports this problem.


def check_target(settings: Settings, *, job_timeout_s: float | None) -> AsyncIterator[Finding]:
    """Run the basic checks and verify the targets file. If `job_timeout_s` is given, also run a test job."""
    return _run_target_checks(settings, partial(_run_extended_checks, job_timeout_s=job_timeout_s))


async def _run_target_checks(settings: Settings, extra_checks: _ExtraChecks | None) -> AsyncIterator[Finding]:
    """Run the checks over one connection. Skip `extra_checks` after a fault, which they would only repeat."""
    for finding in await _check_other_sites(settings):
        yield finding
    async with TargetFactory(settings) as place:
        try:
            channel = await place.build_connector(program=PROBE_MODULE)() if settings.target_url else None
            with closing(TargetProbe(place, channel)) as probe:
                is_healthy = True
                async for finding in _run_basic_checks(probe, channel.banner_bytes if channel else 0):
                    is_healthy &= finding.status is not CheckStatus.FAULT
                    yield finding
                if extra_checks is not None and is_healthy:
                    async for finding in extra_checks(probe):
                        yield finding
        except UnavailableError as error:
            yield fault(TARGET_SUBJECT, str(error), "see docs/operating/clusters.md")
        except OSError as error:
            yield fault(
                TARGET_SUBJECT,
                str(error),
                f"give the worker's user write access to {place.site.root}, or free disk space there",
            )


async def _check_other_sites(settings: Settings) -> list[Finding]:
    async with TargetFactory(settings) as place:
        return await asyncio.gather(*(_check_other_site(site, settings) for site in place.remote_sites.values()))


async def _check_other_site(site: RemoteSiteClient, settings: Settings) -> Finding:
    subject, remedy = f"site {site.name}", "see WARRENER_OTHER_SITES in docs/operating/sites.md"
    try:
        found = await asyncio.wait_for(site.get_site_dir_id(), _SITE_TIMEOUT_S)
    except (WarrenerError, OSError) as error:
        return fault(subject, str(error) or "no response", remedy)
    with suppress(OSError):
        if read_regular_file(settings.site_dir / SITE_ID_FILE, 100).strip() == found.encode():
            return fault(subject, "the URL points to this worker's own site directory", remedy)
    return ok(subject, f"the URL points to a site directory; that site's workers must have WARRENER_SITE={site.name}")


async def _run_basic_checks(probe: TargetProbe, noise_bytes: int) -> AsyncIterator[Finding]:
    place, settings = probe.place, probe.place.settings
    facts, started_s = await probe.get_host_facts(), time.time()
    lease = await probe.get_active_worker_lease()
    where = (
        f"{settings.target_url} responds in {(time.time() - started_s) * 1000:.0f} ms"
        if settings.target_url
        else "this host"
    )
    yield ok(TARGET_SUBJECT, f"{where}; jobs run as {facts.user}, under Python {facts.python}")
    if noise_bytes:
        message = (
            f"its startup files print {noise_bytes:,} bytes; this does not affect jobs, but breaks SFTP on many hosts"
        )
        yield warning("login shell", message, "make them print only in interactive shells")
    for finding in evaluate_host(facts, place.site.root, started_s):
        yield finding
    if settings.target_url or settings.batch_system:
        yield evaluate_active_worker(place.worker, lease)
    if settings.batch_system:
        async for finding in check_slurm(probe, facts.uid):
            yield finding


async def _run_extended_checks(probe: TargetProbe, *, job_timeout_s: float | None) -> AsyncIterator[Finding]:
    place, settings = probe.place, probe.place.settings
    if settings.target_url:
        yield await _check_second_session(place)
    name, targets_config = settings.target or LOCAL_TARGET, EMPTY_TARGETS_CONFIG
    try:
        targets_config = await _fetch_targets_config(settings)
    except WarrenerError as error:
        yield skipped("targets file", f"its options and programs were not checked: {error}")
    if (target := targets_config.get_target(name)) is None:
        yield fault(
            "targets file", f"it has no target {name}, so no job can use that target", "add it, and apply the file"
        )
        target = TargetSpec()
    for finding in evaluate_accounts(
        TargetsConfig(targets={name: target}) if targets_config else EMPTY_TARGETS_CONFIG, settings
    ):
        yield finding
    time_s = target.defaults.time.total_seconds() if target.defaults.time else None
    default_job = Job(TEST_JOB_COMMAND, place.site.root, timeout_s=time_s, resources=target.defaults.to_resources())
    if settings.batch_system:
        async for finding in check_slurm_options(probe, default_job, target.options):
            yield finding
    elif target.options or max(target.max.nodes or 1, target.max.tasks or 1) > 1:
        message = f"it allows options, or several nodes or tasks, on {name}, but this worker has no batch system"
        yield fault("targets file", message, "set WARRENER_BATCH_SYSTEM, or remove them from the file")
    async for finding in check_applications(probe, name, target, targets_config):
        yield finding
    if job_timeout_s is not None:
        probe.close()  # The host may allow only one session per connection.
        runs_on, _ = await place.create_target()
        yield await run_test_job(
            runs_on, replace(default_job, timeout_s=_TEST_JOB_TIMEOUT_S), job_timeout_s, print_stderr
        )


async def _check_second_session(place: TargetFactory) -> Finding:
    try:
        (await place.build_connector(program=PROBE_MODULE)()).close()
    except UnavailableError:
        message = (
            "the host allows only one SSH session per connection, "
            "so the worker cannot clean up there while it monitors jobs"
        )
        return warning(
            "sessions",
            message,
            "run `warrener admin targets clean` periodically, or ask the host's administrators for MaxSessions 2",
        )
    return ok("sessions", "the host allows the two SSH sessions per connection that a worker needs")


async def _fetch_targets_config(settings: Settings) -> TargetsConfig:
    async with AsyncClient(settings.gateway_url, token=settings.token, overload_timeout_s=0) as client:
        return parse_targets_config((await client.get_targets()).file)
