"""Check the target on which jobs run.

The target's plug-in checks the target itself. This module checks that the target provides what the targets file
declares, and runs an optional test job in the same way as a worker's jobs.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from random import SystemRandom
from typing import Final

from warrener.client.async_client import AsyncClient
from warrener.client.gateway_address import build_gateway_address
from warrener.client.responses import GatewayNotRunningError
from warrener.config.settings import Settings
from warrener.core.doctor_findings import DoctorCheckStatus, DoctorFinding, fault, ok, skipped, warning
from warrener.core.errors import InvalidSettingsError, TaskFailedError, UnavailableError, WarrenerError
from warrener.formats.durations import format_duration
from warrener.model.alerts import to_single_line
from warrener.model.ids import AttemptRef, new_run_id
from warrener.model.task_queues import LOCAL_TARGET
from warrener.plugins import PluginError
from warrener.targets.base import Job, JobFinished, JobHandle, JobLost, JobPostponed, Target
from warrener.targets.provider import HOST_SUBJECT, TargetProvider, format_command_error
from warrener.targets.shell_setup import wrap_with_setup
from warrener.targets.site_files import open_other_sites
from warrener.worker.targets import create_provider
from warrener.workflows.targets_config import (
    EMPTY_TARGETS_CONFIG,
    TargetsConfig,
    TargetSpec,
    parse_targets_config,
)
from warrener_services.cli.formatting.terminal import print_stderr

_COMMAND_EXISTS_SCRIPT: Final = 'test -x "$(type -P "$0")" || { echo "there is no command $0" >&2; exit 1; }'


def evaluate_accounts(targets_config: TargetsConfig, settings: Settings) -> Iterator[DoctorFinding]:
    """Report the accounts under which each target's jobs run, and whether this worker would receive any jobs."""
    subject = "accounts"
    for name, target in targets_config.targets.items():
        if target.accounts:
            yield ok(subject, f"jobs on target {name} run under their owners' accounts")
        else:
            yield ok(subject, f"all jobs on target {name} run under one account, and can read one another's files")
        if name == settings.target_name and settings.account not in (target.accounts.values() or ("",)):
            remedy = "set WARRENER_ACCOUNT to one of its `accounts`" if target.accounts else "unset WARRENER_ACCOUNT"
            yield fault(subject, f"a worker with these settings would receive no jobs for {name}", remedy)


async def check_programs(
    provider: TargetProvider, name: str, target: TargetSpec, targets_config: TargetsConfig
) -> AsyncIterator[DoctorFinding]:
    """Check that a target's `init` shell lines succeed, and that each of its programs is installed there."""
    if target.init:
        result = await provider.run_command(wrap_with_setup(["true"], target.init))
        if result is None:
            return
        remedy = f"correct targets.{name}.init in the targets file"
        yield (
            ok("init", "each line succeeds")
            if result.code == 0
            else fault("init", format_command_error(result), remedy)
        )
    for program, places in targets_config.programs.items():
        if (installed := places.get(name)) is not None:
            result = await provider.run_command(
                wrap_with_setup(
                    ["bash", "-c", _COMMAND_EXISTS_SCRIPT, installed.argv[0]], target.init, installed.modules
                )
            )
            if result is None:
                return
            if result.code == 0:
                yield ok("program", f"{program} is installed")
            else:
                remedy = (
                    f"correct programs.{program}.{name} in the targets file, "
                    "unless it is installed only on the compute nodes"
                )
                yield fault("program", f"{program}: {format_command_error(result)}", remedy)


TEST_JOB_COMMAND: Final = ("/bin/sh", "-c", "uname -n")
_TEST_JOB_SUBJECT: Final = "test job"
_TEST_JOB_METADATA: Final = '{"worker": "(targets check)"}'
"""No worker has this name, so no worker adopts the test job."""
_TEST_JOB_TIMEOUT_S: Final = 60.0
_CLEANUP_TIMEOUT_S: Final = 30.0
_MAX_OUTPUT_CHARS: Final = 300


async def run_test_job(target: Target, job: Job, timeout_s: float, on_wait: Callable[[str], None]) -> DoctorFinding:
    """Run a test job and then clean it up. `on_wait` is called with each new reason why the job is waiting."""
    started = JobHandle(AttemptRef(new_run_id(datetime.now(UTC), 0, SystemRandom()), 0, 1), _TEST_JOB_METADATA)
    began_s = time.monotonic()
    starting = asyncio.create_task(_start_test_job(target, started, job))
    try:
        async with asyncio.timeout(timeout_s):
            result = await asyncio.shield(starting)
            if isinstance(result, JobPostponed):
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
            last_reason = state.reason
            on_wait(last_reason)
    return state


async def _evaluate_test_job(
    target: Target, started: JobHandle, state: JobFinished | JobLost, took_s: float
) -> DoctorFinding:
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


async def check_target_host(settings: Settings) -> list[DoctorFinding]:
    """Check the host on which this worker's jobs run, and its access to other sites, skipping the slow checks."""
    if settings.target_address.is_local:  # The checks of this host cover the local target.
        return [
            skipped(HOST_SUBJECT, "jobs run on their worker's host, without a batch system"),
            *await _check_other_sites(settings),
        ]
    return [finding async for finding in check_target(settings, quick=True)]


async def check_accounts(settings: Settings) -> list[DoctorFinding]:
    """Report the user accounts under which the jobs on each target run."""
    try:
        return list(evaluate_accounts(await _fetch_targets_config(settings), settings))
    except WarrenerError:
        return []  # The gateway check reports this problem.


async def check_target(
    settings: Settings, *, quick: bool = False, job_timeout_s: float | None = None
) -> AsyncIterator[DoctorFinding]:
    """Check a worker's target.

    Args:
        settings: The worker's settings.
        quick: Whether to skip the checks against the targets file. They are also skipped after a fault, which they
            would only repeat.
        job_timeout_s: If given, a test job is run as well, and may take this long.
    """
    try:
        # Pilots belong to the worker, which may be running, and the test job would wait behind its backlog.
        provider = create_provider(settings.model_copy(update={"pilots": ""}))
    except (InvalidSettingsError, PluginError) as error:
        yield fault(HOST_SUBJECT, str(error), "check WARRENER_TARGET")
        return
    async with provider:
        for finding in await _check_other_sites(settings):
            yield finding
        try:
            findings = await provider.check()
            for finding in findings:
                yield finding
            if not quick and all(finding.status is not DoctorCheckStatus.FAULT for finding in findings):
                async for finding in _check_against_targets_file(provider, job_timeout_s):
                    yield finding
        except UnavailableError as error:
            yield fault(HOST_SUBJECT, str(error), "see docs/operating/clusters.md")
        except OSError as error:
            remedy = f"give the worker's user write access to {provider.site.root}, or free disk space there"
            yield fault(HOST_SUBJECT, str(error), remedy)


async def _check_other_sites(settings: Settings) -> Sequence[DoctorFinding]:
    try:
        async with open_other_sites(settings) as sites:
            return [] if sites is None else await sites.check()
    except (InvalidSettingsError, PluginError) as error:
        return [fault("other sites", str(error), "check WARRENER_OTHER_SITES")]


async def _check_against_targets_file(
    provider: TargetProvider, job_timeout_s: float | None
) -> AsyncIterator[DoctorFinding]:
    settings = provider.settings
    name = settings.target_name or LOCAL_TARGET
    targets_config = EMPTY_TARGETS_CONFIG
    try:
        targets_config = await _fetch_targets_config(settings)
    except WarrenerError as error:
        has_no_server = isinstance(error, GatewayNotRunningError) and not settings.gateway
        reason = "no server is running here, and no gateway is configured" if has_no_server else error
        yield skipped("targets file", f"its options and programs were not checked: {reason}")
    if (target := targets_config.get_target(name)) is None:
        yield fault(
            "targets file", f"it has no target {name}, so no job can use that target", "add it, and apply the file"
        )
        target = TargetSpec()
    own_config = TargetsConfig(targets={name: target}) if targets_config else EMPTY_TARGETS_CONFIG
    for finding in (*evaluate_accounts(own_config, settings), *_evaluate_target_type(provider, name, target)):
        yield finding
    job = Job(
        TEST_JOB_COMMAND,
        provider.site.root,
        timeout_s=target.defaults.timeout.total_seconds() if target.defaults.timeout else None,
        resources=target.defaults.to_resources(),
        config=target.config,
    )
    for finding in await provider.check_jobs(job, target.options):
        yield finding
    async for finding in check_programs(provider, name, target, targets_config):
        yield finding
    if job_timeout_s is not None:
        test_job = replace(job, timeout_s=_TEST_JOB_TIMEOUT_S)
        yield await run_test_job(await provider.create_target(), test_job, job_timeout_s, print_stderr)


def _evaluate_target_type(provider: TargetProvider, name: str, target: TargetSpec) -> Iterator[DoctorFinding]:
    """Yield a fault for each part of a target's definition that this worker cannot honour, such as batch options."""
    own_type = provider.settings.target_address.type
    if target.type not in (None, own_type):
        message = f"the type of {name} is {target.type}, but this worker's target has the type {own_type}"
        yield fault("targets file", message, "correct WARRENER_TARGET or the file")
    if not provider.supports_batch_options and (
        target.options or max(target.max.nodes or 1, target.max.tasks or 1) > 1
    ):
        message = f"it allows options, or several nodes or tasks, on {name}, but this worker has no batch system"
        yield fault("targets file", message, "set WARRENER_TARGET to a batch system, or remove them from the file")


async def _fetch_targets_config(settings: Settings) -> TargetsConfig:
    async with AsyncClient(build_gateway_address(settings), overload_timeout_s=0) as client:
        return parse_targets_config((await client.get("targets")).file, is_applied=True)
