"""The entry point that all workers share. It builds a `WorkerService` from the settings and runs it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any

import structlog

from warrener.broker.base import Broker
from warrener.broker.factory import use_or_open_broker
from warrener.config.dynamic import get_effective_settings
from warrener.config.settings import Settings, SiteSettings, WorkerSettings
from warrener.core.clock import SystemClock
from warrener.core.errors import MembershipUnavailableError
from warrener.files.local_access import LocalAccess
from warrener.fs.site_format import mark_site_format
from warrener.fs.site_layout import SiteLayout
from warrener.membership.base import ClusterMembership
from warrener.membership.factory import open_membership
from warrener.messages.heartbeats import MAX_FILE_ROOTS, HostAttributes, get_worker_resources
from warrener.messages.signing import read_verifier
from warrener.model.ids import WorkerName, new_instance_id
from warrener.model.pools import qualify_worker
from warrener.model.resources import MIB
from warrener.model.task_kinds import TaskKind
from warrener.runtime.broker_watchdog import monitor_service
from warrener.runtime.disks import watch_disks
from warrener.runtime.messaging import get_login_pool
from warrener.runtime.metrics import export_metrics
from warrener.runtime.service import schedule_forced_exit
from warrener.worker.executor import RecoverableExecutor, TaskExecutor
from warrener.worker.host.attributes import detect_host_attributes, list_visible_gpus
from warrener.worker.host.drain_signal import handle_drain_signal
from warrener.worker.host.load_throttle import LoadThresholds, sample_host_for_process
from warrener.worker.host.site_inventory import watch_site
from warrener.worker.host.tag_publisher import GossipTagPublisher
from warrener.worker.instance_context import WorkerConfig, WorkerDependencies
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.restart_history import hold_instance_lock
from warrener.worker.service import SHUTDOWN_RESERVE_S, WorkerService
from warrener.worker.slots import JobResourceAllocator
from warrener.worker.standby_takeover import WorkerFailoverCoordinator

log = structlog.get_logger("warrener.worker")


def get_worker_name(settings: WorkerSettings, kind: TaskKind, apps: Sequence[str] = ()) -> WorkerName:
    """Return the configured worker name, or else `<kind>-<host>`, or `call-<app>-<host>` for a function worker."""
    parts = (str(kind), *apps, settings.host)
    return WorkerName(settings.worker or "-".join(parts)[:64].strip("-"))


def get_site(settings: SiteSettings) -> SiteLayout:
    """Return the layout of the site that the settings specify."""
    return SiteLayout(settings.site, settings.site_dir, settings.run_storage)


async def run_worker(
    settings: Settings,
    broker: Broker | None,
    executor: TaskExecutor,
    *,
    apps: Sequence[str] = (),
    failover: WorkerFailoverCoordinator | None = None,
) -> None:
    """Run a worker until it is cancelled.

    Args:
        settings: The worker's settings.
        broker: The broker to use, or `None` to connect to the one in the settings.
        executor: Does the work for the worker's kind of task.
        apps: The apps or targets that the worker serves.
        failover: If given, the worker first waits as a standby while another worker with its name is active.

    Raises:
        FencedError: If another worker takes over the active role.
    """
    async with AsyncExitStack() as stack:
        if failover is not None:
            on_lost = partial(schedule_forced_exit, settings.stop_timeout, str(executor.kind))
            await stack.enter_async_context(failover.hold_active_role(on_lost))
        name = get_worker_name(settings, executor.kind, apps)
        verifier = read_verifier(settings.keys_dir)
        site = get_site(settings)
        with suppress(OSError):  # A worker also starts on a full disk.
            await asyncio.to_thread(mark_site_format, site.root)
        clock = SystemClock()
        rng = SystemRandom()
        membership = await stack.enter_async_context(open_membership(settings.gossip))
        connection = await stack.enter_async_context(use_or_open_broker(broker, settings.broker_url, name=name))
        identity = WorkerIdentity(
            qualify_worker(get_login_pool(connection.user), name),
            new_instance_id(clock.now(), rng),
            executor.kind,
            tuple(apps),
            site,
            settings.slots,
            settings.host,
            await _get_member_name(membership),
            detached_jobs=isinstance(executor, RecoverableExecutor) and not executor.enforces_lease,
            dedicated=settings.dedicated,
        )
        spool_dir = site.get_spool_dir(identity.name)
        attributes = await asyncio.to_thread(_build_host_attributes, settings, executor.kind, site.root)
        dependencies = WorkerDependencies(
            connection, verifier, clock, rng, attributes=attributes, load=get_host_load,
            sample_host=sample_host_for_process, spool=failover.create_spool(spool_dir) if failover else None,
            failover=failover, resource_pool=_build_resource_pool(identity, attributes, settings),
        )  # fmt: skip
        config = _build_worker_config(settings, is_remote=identity.detached_jobs)
        service = WorkerService(executor, identity, dependencies, config)
        background_tasks = _start_background_tasks(service, membership, settings)
        description = f"worker of {' '.join(apps) or executor.kind}"
        try:
            async with (
                monitor_service(
                    settings, description, name, broker=connection, membership=membership, probe_route=service.inbox
                ),
                hold_instance_lock(spool_dir, name) if failover is None else nullcontext(),
            ):
                with handle_drain_signal(service.drain), export_metrics(service.collect_metrics):
                    await service.run()
        finally:
            for task in background_tasks:
                task.cancel()
            await asyncio.wait(background_tasks)


def _start_background_tasks(
    service: WorkerService, membership: ClusterMembership, settings: Settings
) -> list[asyncio.Task[None]]:
    """Start a worker's background tasks, which publish its gossip tag, measure its disks and maintain its site."""
    identity = service.identity
    coroutines: list[Coroutine[Any, Any, None]] = [
        GossipTagPublisher(
            membership, identity.name, service.get_tag, get_host_load, service.heartbeats.set_member
        ).run(),
        _report_disks(service, settings),
    ]
    if identity.kind is not TaskKind.CALL:  # A function worker may not share the site's files.
        from warrener.maintenance.collector import evict_cached_contents

        coroutines += [
            evict_cached_contents(identity.site),
            watch_site(identity.site, identity.kind, service.heartbeats.set_site_inventory),
        ]
    return [asyncio.create_task(coroutine) for coroutine in coroutines]


async def _report_disks(service: WorkerService, settings: Settings) -> None:
    async for disks in watch_disks([service.identity.site.root, settings.state], settings.host):
        service.heartbeats.disks = disks


def _build_worker_config(settings: Settings, *, is_remote: bool = False) -> WorkerConfig:
    """Return the worker's configuration. With `is_remote`, work runs on other hosts, so local load is ignored."""
    stop_timeout_s = settings.stop_timeout.total_seconds()
    return WorkerConfig(
        lease_s=settings.lease.total_seconds(),
        grace_s=max(stop_timeout_s - SHUTDOWN_RESERVE_S, stop_timeout_s / 5),
        keep_jobs=settings.keep_jobs,
        thresholds=None if is_remote else lambda: _build_load_thresholds(get_effective_settings(settings)),
    )


def _build_load_thresholds(settings: WorkerSettings) -> LoadThresholds:
    # With an in-process broker, no other host could take over the work.
    min_slots = int(settings.has_memory_broker) if settings.load_throttle else settings.slots
    return LoadThresholds(
        settings.load_low, settings.load_high, settings.free_memory_low, settings.free_memory_critical, min_slots
    )


def get_host_load() -> float:
    """Return this host's one-minute load average per core."""
    return os.getloadavg()[0] / (os.cpu_count() or 1)


def _build_host_attributes(settings: Settings, kind: TaskKind, directory: Path) -> HostAttributes:
    """Detect this host's attributes, and apply the overrides from the settings."""
    targets = ("local",) if kind is TaskKind.JOB else ()
    roots = LocalAccess.from_settings(settings).list_advertised_roots()
    found = detect_host_attributes(
        software=settings.software, labels=settings.labels, targets=targets, directory=directory
    )
    overrides = {
        "cores": settings.cpus, "memory_mib": settings.memory // MIB, "gpus": len(settings.gpus),
        "build": settings.build,
    }  # fmt: skip
    found = found.model_copy(update={"file_roots": roots if len(roots) <= MAX_FILE_ROOTS else None})
    return found.model_copy(update={name: value for name, value in overrides.items() if value})


def _build_resource_pool(
    identity: WorkerIdentity, attributes: HostAttributes, settings: WorkerSettings
) -> JobResourceAllocator | None:
    if identity.kind is not TaskKind.JOB or identity.detached_jobs:
        return None
    gpus = settings.gpus or [gpu.name for gpu in list_visible_gpus()]
    return JobResourceAllocator(get_worker_resources(attributes, is_remote=False), gpus)


async def _get_member_name(membership: ClusterMembership) -> str | None:
    try:
        return await membership.get_local_name()
    except MembershipUnavailableError as error:
        log.warning(
            "gossip unavailable, a failure of this host will only be detected by missed heartbeats", error=str(error)
        )
        return None
