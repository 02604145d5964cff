"""The connection to another site for cross-site jobs, and the registry of those jobs.

A worker uses one channel per site, and reopens it after a disconnect.

The registry holds an empty file for each cross-site job until the job's directory at the run's site has been removed.
This ensures that the directory is removed and a partial commit is rolled back, even after an outage or a restart of the
worker.
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import structlog

from warrener.config.settings import Settings
from warrener.core.backoff import Backoff
from warrener.core.doctor_findings import DoctorFinding, fault, ok
from warrener.core.errors import FailureCause, FencedError, TaskFailedError, UnavailableError, WarrenerError
from warrener.core.ids import AttemptRef, RunId
from warrener.fs.job_files import open_parent
from warrener.fs.safe_io import open_for_append, read_regular_file
from warrener.fs.site_layout import SITE_ID_FILE, SiteLayout
from warrener.ssh.connections import SshConnectionPool
from warrener_plugins.hpc.remote import run_dir_server
from warrener_plugins.hpc.remote.rpc_channel import ProtocolError, RemoteHelperRpcChannel
from warrener_plugins.hpc.remote.ssh import build_url_connector

log = structlog.get_logger(__name__)

_RECONNECT_DELAY_S = 1.0
"""How long after a failed login all jobs get the same error, instead of thousands each trying to log in again."""
MAX_CONCURRENT_CHUNKS = 8
PROBE_INTERVAL_S = 20.0
_CHECK_TIMEOUT_S = 25.0
_TRUSTED_CAUSES = (FailureCause.REJECTED, FailureCause.LOST)
_MAX_ERROR_CHARS = 1_000


class CrossSiteJob(NamedTuple):
    """An attempt that runs at another site than its run directory, with its run's project and site."""

    ref: AttemptRef
    project: str
    site: str


class RemoteSiteClient:
    """Accesses the run directories of another site over SSH, by calling the `run_dir_server` helper there.

    All methods may raise `UnavailableError`, `TaskFailedError` and `OSError`.
    """

    def __init__(self, name: str, url: str, settings: Settings) -> None:
        self.name = name
        self._pool = SshConnectionPool.from_settings(settings, user=urlsplit(url).username or "")
        self._connect = build_url_connector(
            self._pool,
            url,
            settings.other_sites_python,
            module=run_dir_server.__name__,
            site=name,
            root_must_exist=True,
            python_setting="WARRENER_OTHER_SITES_PYTHON",
        )
        self.chunk_semaphore = asyncio.Semaphore(MAX_CONCURRENT_CHUNKS)
        """Limits memory use. It is held for each file chunk while that chunk is in memory."""
        self.last_response_s = 0.0
        """When the site last responded, on the monotonic clock."""
        self._channel: RemoteHelperRpcChannel | None = None
        self._connect_lock = asyncio.Lock()
        self._last_error, self._retry_at_s = "", 0.0

    async def close(self) -> None:
        await self._pool.close()

    async def check(self, own_site: SiteLayout) -> DoctorFinding:
        """Check that the URL leads to a site directory, and that it is not the worker's own."""
        subject, remedy = f"site {self.name}", "see WARRENER_OTHER_SITES in docs/operating/sites.md"
        try:
            found = await asyncio.wait_for(self.get_site_dir_id(), _CHECK_TIMEOUT_S)
        except (WarrenerError, OSError) as error:
            return fault(subject, str(error) or "no response", remedy)
        with suppress(OSError):
            if read_regular_file(own_site.root / SITE_ID_FILE, 100).strip() == found.encode():
                return fault(subject, "the URL points to this worker's own site directory", remedy)
        return ok(
            subject, f"the URL points to a site directory; that site's workers must have WARRENER_SITE={self.name}"
        )

    async def get_site_dir_id(self) -> str:
        """Return the ID of the remote site directory."""
        found = await self._call("get_site_dir_id")
        if not found or not isinstance(found, str):
            raise UnavailableError(
                "WARRENER_OTHER_SITES points to a directory that is not a WARRENER_SITE_ROOT, or is not mounted"
            )
        return found

    async def run_step(self, name: str, job: CrossSiteJob, *args: Any) -> Any:
        """Run one of an attempt's file operations at the remote site."""
        return await self._call("step", name=name, ref=job.ref, project=job.project, args=args)

    async def _call(self, method: str, **params: Any) -> Any:
        """Call an RPC method at the other site, and return its result.

        The call may take hours. It is abandoned only if the site stops answering periodic liveness checks.
        """
        channel = await self._get_channel()
        call_task = asyncio.create_task(channel.call(method, **params))
        try:
            while not (await asyncio.wait({call_task}, timeout=PROBE_INTERVAL_S))[0]:
                await asyncio.wait_for(channel.call("get_site_dir_id"), PROBE_INTERVAL_S)
                self.last_response_s = time.monotonic()
            response = call_task.result()
        except TimeoutError:
            channel.close()
            raise UnavailableError(f"the site did not respond within {2 * PROBE_INTERVAL_S:g} s") from None
        except TaskFailedError as error:  # Another site is not trusted to assign arbitrary failure causes.
            raise TaskFailedError(
                error.cause if error.cause in _TRUSTED_CAUSES else FailureCause.ERROR, str(error)[:_MAX_ERROR_CHARS]
            ) from None
        except (FencedError, RuntimeError, LookupError, ValueError, TypeError) as error:
            raise ProtocolError(f"site {self.name} returned an error: {str(error)[:_MAX_ERROR_CHARS]}") from None
        finally:
            call_task.cancel()
        if response != "":  # An empty ID means that the host is responding but the site's disk is missing.
            self.last_response_s = time.monotonic()
        return response

    async def _get_channel(self) -> RemoteHelperRpcChannel:
        async with self._connect_lock:
            if self._channel is not None and not self._channel.is_closed:
                return self._channel
            if time.monotonic() < self._retry_at_s:
                raise UnavailableError(self._last_error)
            if self._channel is not None:
                self._channel.close()
            try:
                self._channel, self._last_error = await self._connect(), ""
            except UnavailableError as error:
                if str(error) != self._last_error:
                    log.warning("another site cannot be reached", site=self.name, reason=str(error))
                self._last_error, self._retry_at_s = str(error), time.monotonic() + _RECONNECT_DELAY_S
                raise
            return self._channel


_ENTRY_PATTERN = re.compile(r"([0-9a-z]{16})-([0-9]{1,10})-([0-9]{1,10})\.([a-z0-9_-]+)\.([a-z0-9_-]+)")
_FIRST_TRY_S = 5.0
_MAX_BACKOFF_S = 20.0


class CrossSiteJobRegistry:
    """Records on disk which jobs still have a private directory at another site, so that it is eventually removed."""

    def __init__(self, directory: Path, sites: Mapping[str, RemoteSiteClient]) -> None:
        self._directory, self._sites = directory, sites
        self.jobs: dict[AttemptRef, CrossSiteJob] = {}
        self._cleanup_tasks: dict[AttemptRef, asyncio.Task[None]] = {}

    async def load(self) -> None:
        """Load the jobs that earlier worker processes registered."""
        with suppress(OSError):
            for found in map(_ENTRY_PATTERN.fullmatch, await asyncio.to_thread(os.listdir, self._directory)):
                if found and found[5] in self._sites:
                    ref = AttemptRef(RunId(found[1]), int(found[2]), int(found[3]))
                    self.jobs[ref] = CrossSiteJob(ref, found[4], found[5])

    async def add(self, job: CrossSiteJob) -> None:
        """Record a job before any of its files are transferred. If the disk is full, it is recorded only in memory."""
        self.jobs[job.ref] = job
        with suppress(OSError):
            await asyncio.to_thread(self._write, job)

    async def release(self, ref: AttemptRef, *, with_outputs: bool = False, wait: bool = True) -> None:
        """Remove a job's directory at the run's site, continuing in the background while that site is unreachable.

        With `with_outputs`, the outputs are rolled back even if all of them were committed.
        """
        if ref in self.jobs and ref not in self._cleanup_tasks:
            self._cleanup_tasks[ref] = asyncio.create_task(self._remove(self.jobs[ref], with_outputs=with_outputs))
            await asyncio.wait({self._cleanup_tasks[ref]}, timeout=_FIRST_TRY_S if wait else 0)

    def close(self) -> None:
        """Cancel the background cleanups. The next worker process resumes them."""
        for task in self._cleanup_tasks.values():
            task.cancel()

    async def _remove(self, job: CrossSiteJob, *, with_outputs: bool) -> None:
        site, backoff = self._sites[job.site], Backoff(max_s=_MAX_BACKOFF_S)
        # On these errors, the directory is left to that site's periodic cleanup.
        with suppress(TaskFailedError, OSError):
            while True:
                with suppress(UnavailableError):
                    await site.get_site_dir_id()
                    await site.run_step("remove", job, with_outputs)
                    break
                await backoff.wait()
        with suppress(OSError):
            await asyncio.to_thread((self._directory / _get_entry_name(job)).unlink)
        del self.jobs[job.ref], self._cleanup_tasks[job.ref]

    def _write(self, job: CrossSiteJob) -> None:
        with open_parent(self._directory, _get_entry_name(job), create=True) as directory:
            os.close(open_for_append(_get_entry_name(job), dir_fd=directory))


def _get_entry_name(job: CrossSiteJob) -> str:
    return f"{job.ref.file_name}.{job.project}.{job.site}"
