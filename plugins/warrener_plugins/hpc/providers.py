"""The target plug-ins for a batch system on the worker's host, and for a remote host with or without one."""

from __future__ import annotations

import hashlib
import re
import shlex
import time
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any

import structlog

from warrener.config.settings import Settings
from warrener.core.backoff import Backoff
from warrener.core.doctor_findings import DoctorFinding, ok, skipped, warning
from warrener.core.errors import InvalidSettingsError, UnavailableError
from warrener.files.base import OtherSites
from warrener.files.local_access import LocalAccess
from warrener.files.relay import HostRecord
from warrener.files.run_files import SiteFiles
from warrener.formats.durations import format_duration_literal
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import WorkerName
from warrener.ssh.connections import SshConnectionPool
from warrener.targets.active_worker_lease import FailoverLeaseDirectory
from warrener.targets.base import FailoverHeartbeatRecord, FailoverStore, Job, Target
from warrener.targets.environments.host import AgentCall
from warrener.targets.host_checks import HostCommandResult, HostDiagnostics, evaluate_host
from warrener.targets.provider import HOST_SUBJECT, TargetProvider
from warrener.worker.host.site_inventory import get_site_fingerprint
from warrener.worker.standby_takeover import WorkerFailoverLeaseRecord
from warrener_plugins.hpc.batch.adapter_code import pack_adapter
from warrener_plugins.hpc.batch.command_runner import LocalBatchCommandRunner
from warrener_plugins.hpc.batch.pilot_script import PilotSize
from warrener_plugins.hpc.batch.pilot_target import PilotTarget
from warrener_plugins.hpc.batch.target import STOP_POLL_INTERVAL_S, BatchTarget
from warrener_plugins.hpc.batch_checks import BatchSystemChecker
from warrener_plugins.hpc.batch_systems import BATCH_SYSTEMS, parse_templates
from warrener_plugins.hpc.host_probe import TargetProbe
from warrener_plugins.hpc.remote import codec, diagnostics, environment_server
from warrener_plugins.hpc.remote.environments import RemoteEnvironmentAgents
from warrener_plugins.hpc.remote.rpc_channel import ChannelFactory, RemoteHelperRpcChannel
from warrener_plugins.hpc.remote.ssh import build_url_connector
from warrener_plugins.hpc.remote.store import SshJobHost, SshOtherSites
from warrener_plugins.hpc.remote.target import RemoteTarget

_BATCH_SLOTS = 100
"""This is below the usual limits on one user's jobs, and is also Nextflow's default."""
_MAX_PILOT_SLOTS = 10_000
_MIN_RECONNECT_S = 1.0
_MAX_RECONNECT_S = 10.0
_DEFAULT_PARENT_DIR = "~/warrener-jobs"

log = structlog.get_logger(__name__)


class _HpcTargetProvider(TargetProvider):
    """The settings and the checks that the batch and SSH targets share."""

    def __init__(self, settings: Settings, worker: WorkerName) -> None:
        super().__init__(settings, worker)
        name = settings.target_address.batch_system
        self._system_type = BATCH_SYSTEMS.load(name) if name else None
        self._templates = parse_templates(self._system_type, settings.target_config) if self._system_type else {}
        self.supports_batch_options = bool(name)
        self._batch_options = shlex.split(settings.batch_options)
        self._orphan_after_s = None if settings.orphan_after == "never" else settings.orphan_after.total_seconds()
        self._cleanups = AsyncExitStack()

    async def close(self) -> None:
        await self._cleanups.aclose()

    @abstractmethod
    async def _get_probe(self) -> TargetProbe:
        """Return the object that runs diagnostic queries on the host that runs the jobs."""

    async def _get_checker(self, facts: HostDiagnostics) -> BatchSystemChecker:
        assert self._system_type is not None
        system = self._system_type(self._batch_options, facts.uid, user=facts.user, templates=self._templates)
        return BatchSystemChecker(self.settings.target_address.batch_system, system, await self._get_probe())

    async def check_readiness(self) -> Sequence[DoctorFinding]:
        facts = await (await self._get_probe()).get_host_facts()
        findings = list(evaluate_host(facts, self.site.root, time.time()))
        if self._system_type is None:
            self.default_slots = max(2, facts.cpus)
            return findings
        checker = await self._get_checker(facts)
        self.default_slots = _BATCH_SLOTS
        if (pilots := self.settings.pilot_config) is not None:
            size = await checker.run(checker.system.build_pilot_size_command(pilots))
            if isinstance(size, PilotSize):
                # Each core needs its next job to be waiting.
                self.default_slots = max(_BATCH_SLOTS, min(2 * pilots.max_count * size.cpus, _MAX_PILOT_SLOTS))
        return [*findings, *await checker.check_readiness()]

    async def check(self) -> Sequence[DoctorFinding]:
        await self.prepare()
        probe = await self._get_probe()
        url = self.settings.target
        facts = await probe.get_host_facts()
        started_s = time.time()
        record = await probe.read_active_record(self.worker)
        where = f"{url} responds in {(time.time() - started_s) * 1000:.0f} ms" if self.is_remote else "this host"
        findings = [ok(HOST_SUBJECT, f"{where}; jobs run as {facts.user}, under Python {facts.python}")]
        if probe.channel is not None and probe.channel.banner_bytes:
            message = (
                f"its startup files print {probe.channel.banner_bytes:,} bytes; "
                "this does not affect jobs, but breaks SFTP on many hosts"
            )
            findings.append(warning("login shell", message, "make them print only in interactive shells"))
        findings += evaluate_host(facts, self.site.root, started_s)
        findings.append(_evaluate_active_worker(self.worker, record))
        if self._system_type is not None:
            findings += await (await self._get_checker(facts)).check(self.settings.slots)
        return findings

    async def check_jobs(self, job: Job, options: Mapping[str, Sequence[str]]) -> Sequence[DoctorFinding]:
        if self._system_type is None:
            return []
        checker = await self._get_checker(await (await self._get_probe()).get_host_facts())
        return [finding async for finding in checker.check_options(job, options)]

    async def run_command(self, argv: Sequence[str]) -> HostCommandResult:
        return await (await self._get_probe()).run(argv)


class BatchTargetProvider(_HpcTargetProvider):
    """Submits jobs from a login node, which shares the site's directory with the compute nodes."""

    def __init__(self, settings: Settings, worker: WorkerName) -> None:
        name = settings.target_address.type
        if settings.target != name:
            raise InvalidSettingsError(
                f"the target {settings.target} is invalid; write {name} on a login node, or {name}+ssh://HOST elsewhere"
            )
        BATCH_SYSTEMS.load(name)  # This explains a target that has no batch system of the same name.
        super().__init__(settings, worker)
        self._lease_dir = FailoverLeaseDirectory(self.site.failover_dir / worker, self._orphan_after_s)

    async def create_target(self) -> Target:
        assert self._system_type is not None
        system = self._system_type(self._batch_options, templates=self._templates)
        inherit_all = self.settings.inherit_env or "inherit_env" not in self.settings.model_fields_set
        runner = LocalBatchCommandRunner(
            self._system_type, inherit_all=inherit_all, inherit_credentials=self.settings.inherit_env
        )
        if (pilots := self.settings.pilot_config) is None:
            return BatchTarget(self.site.attempts_dir, system, runner, lease_dir=self._lease_dir)
        target = PilotTarget(self.site.attempts_dir, system, runner, lease_dir=self._lease_dir, config=pilots)
        self._cleanups.push_async_callback(target.close)
        return target

    def get_failover_store(self, target: Target) -> FailoverStore:
        del target
        return self._lease_dir

    async def _get_probe(self) -> TargetProbe:
        return TargetProbe(self.site.root, system=self._system_type)


class SshTargetProvider(_HpcTargetProvider):
    """Runs jobs on an SSH host, directly or through its batch system.

    Everything shares one connection, because hosts ban clients that log in too often.
    """

    is_remote = supports_terminal = True

    def __init__(self, settings: Settings, worker: WorkerName) -> None:
        url = settings.target_address
        if not url.host:
            raise InvalidSettingsError(f"the target {settings.target} has no host; write {url.type}://HOST")
        super().__init__(settings, worker)
        self.site = SiteLayout(settings.site, Path(url.directory))
        self._pool = SshConnectionPool.from_settings(settings, user=url.user or settings.account)
        if not url.directory:
            self._set_directory(_get_default_directory(settings))
        self._probe: TargetProbe | None = None
        self._reconnect_at_s = 0.0
        self._environment_agents = RemoteEnvironmentAgents(self._connect_environment_server)

    async def prepare(self) -> None:
        if not self.site.root.is_absolute():
            self._set_directory(await (await self._get_probe()).get_root())

    def _set_directory(self, directory: str) -> None:
        url = self.settings.target_address._replace(directory=directory).format_url()
        self.settings = self.settings.model_copy(update={"target": url})
        self.site = SiteLayout(self.settings.site, Path(directory))

    async def create_target(self) -> Target:
        backoff = Backoff(SystemRandom())
        while not self.site.root.is_absolute():
            try:
                await self.prepare()
            except UnavailableError as error:
                log.warning("cannot find the home directory on the remote host, retrying", reason=str(error))
                await backoff.wait()
        self._close_probe()  # The host may allow only one session per connection.
        connect = self.build_connector(
            worker=self.worker,
            orphan_after_s=self._orphan_after_s,
            batch_system=self._pack_adapter(),
            options=self._batch_options,
            templates=self._templates,
            pilots=self.settings.pilot_config,
            env={},
            timeouts={},
            stop_poll_interval_s=STOP_POLL_INTERVAL_S,
        )
        target = RemoteTarget(partial(self._connect_worker, connect), SystemRandom())
        target.on_stall = self._report_stall
        self._cleanups.callback(target.close)
        if self.settings.pilot_config is not None:
            self._cleanups.push_async_callback(target.release_pilots)
        return target

    async def close(self) -> None:
        await super().close()
        self._close_probe()
        await self._pool.close()

    async def run_interactively(self, target: Target, job: Job) -> int:
        assert isinstance(target, RemoteTarget)
        argv = await target.call_for_files("offer_job", job=codec.encode_job(job))
        address = self.settings.target_address
        return await self._pool.run_interactively((address.host, address.port), shlex.join(argv))

    def open_environment_agent(self) -> AbstractAsyncContextManager[AgentCall]:
        return self._environment_agents.open()

    async def _connect_environment_server(self) -> RemoteHelperRpcChannel:
        return await self.build_connector(module=environment_server.__name__)()

    def get_host_record(self) -> HostRecord:
        address = self.settings.target_address
        location = (address.host, address.port, address.user or self.settings.account)
        label = re.sub(r"[^A-Za-z0-9.-]", "_", address.host)[:80]
        digest = hashlib.sha256(repr((*location, address.directory)).encode()).hexdigest()
        return HostRecord(f"{label}-{digest[:8]}", *location)

    def open_job_host(self, target: Target, stores: SiteFiles) -> AbstractAsyncContextManager[SshJobHost]:
        from warrener.files.transfers.ssh import AllowedSshDirectory, SshLocation

        assert isinstance(target, RemoteTarget)
        address = self.settings.target_address
        access = LocalAccess.from_settings(self.settings)
        name = SshLocation(address.host, address.port, "").host_name.lower()
        on_host = [
            root for root in map(AllowedSshDirectory.parse, self.settings.stage_sftp) if root.host.lower() == name
        ]
        roots = [*(str(root.absolute()) for root in access.readable), *(root.directory for root in on_host)]
        return nullcontext(
            SshJobHost(
                target.call_for_files,
                self.site,
                address.host,
                store_name=self.get_host_record().store,
                own_site=stores.site,
                owner=stores.owner,
                roots=None if access.trusts_workflows else roots,
            )
        )

    @classmethod
    def open_other_sites(cls, settings: Settings) -> OtherSites:
        return SshOtherSites(settings)

    def build_connector(self, **helper_options: Any) -> ChannelFactory:
        """Return a function that starts a Warrener helper process on the SSH host and opens an RPC channel to it."""
        helper_options["init"] = self.settings.target_init
        return build_url_connector(self._pool, self.settings.target, self.settings.target_python, **helper_options)

    async def _get_probe(self) -> TargetProbe:
        if self._probe is None:
            connect = self.build_connector(module=diagnostics.__name__, batch_system=self._pack_adapter())
            channel = await self._connect_worker(connect)
            self._probe = TargetProbe(self.site.root, channel)
        return self._probe

    def _pack_adapter(self) -> list[str]:
        return pack_adapter(self._system_type) if self._system_type else []

    async def _connect_worker(self, connect: ChannelFactory) -> RemoteHelperRpcChannel:
        """Open a channel that the worker cannot do without. A failure is reused briefly, because every job retries."""
        if (started_s := time.monotonic()) < self._reconnect_at_s:
            raise UnavailableError(self.connection_error)
        try:
            channel = await connect()
        except UnavailableError as error:
            # A slow failure has probably run the login profile on a host that many people share.
            pause_s = min(max(_MIN_RECONNECT_S, 5 * (time.monotonic() - started_s)), _MAX_RECONNECT_S)
            self.connection_error = str(error)
            self._reconnect_at_s = time.monotonic() + pause_s
            raise
        self.connection_error = ""
        return channel

    def _report_stall(self, is_stalled: bool) -> None:  # noqa: FBT001 - a callback
        host = self.settings.target_address.host
        message = (
            f"{host} does not respond; the network or its file system may be down. "
            f"If `ssh {host}` hangs too, close your shared connection with `ssh -O exit {host}`"
        )
        self.connection_error = (self.connection_error or message) if is_stalled else ""

    def _close_probe(self) -> None:
        if self._probe is not None:
            self._probe.close()
            self._probe = None


def _get_default_directory(settings: Settings) -> str:
    """Return a remote directory that no other project or machine uses, with a name that its user recognizes."""
    owner = settings.state.parent if settings.state.name.startswith(".") else settings.state
    label = re.sub(r"[^A-Za-z0-9_]+", "-", owner.name)[:32].strip("-") or "project"
    return f"{_DEFAULT_PARENT_DIR}/{label}-{get_site_fingerprint(settings.site_dir)}"


def _evaluate_active_worker(name: str, record: FailoverHeartbeatRecord) -> DoctorFinding:
    """Return a health check finding that says whether a worker is currently monitoring the target's jobs, and where."""
    subject = "active worker"
    if not record.token:
        return skipped(subject, f"no worker {name} has used this target yet")
    active = WorkerFailoverLeaseRecord.parse(record.payload)
    if record.age_s < active.lease_s and not active.released:
        return ok(subject, f"worker {name} on {active.host} is monitoring the jobs")
    age = format_duration_literal(round(record.age_s))
    silent = f"no worker has monitored the jobs of {name} for {age}; they keep running"
    return warning(subject, silent, f"start a worker {name}, on {active.host} or another host")
