"""The worker's side of a target on another host.

Every request is idempotent, so a broken channel only costs time. Remote jobs have no lease, and keep running while
their host is unreachable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Literal

from pydantic import TypeAdapter

from warrener.core.errors import FencedError, TaskFailedError, UnavailableError
from warrener.files.base import TargetOutage, wait_reporter
from warrener.model.ids import AttemptRef
from warrener.targets.base import (
    FailoverHeartbeatRecord,
    Job,
    JobActive,
    JobFinished,
    JobHandle,
    JobLost,
    JobOutputChunk,
    JobOutputReader,
    JobPostponed,
    JobStatus,
    JobStatusUnknown,
    TargetUnreachable,
)
from warrener_plugins.hpc.batch.call_batcher import CallBatcher
from warrener_plugins.hpc.remote import codec
from warrener_plugins.hpc.remote.rpc_channel import (
    ChannelFactory,
    ProtocolError,
    RemoteHelperRpcChannel,
    call_with_retry,
    translate_protocol_errors,
)

_STATE_ADAPTERS = {
    kind.__name__: TypeAdapter[JobStatus](kind) for kind in (JobActive, JobFinished, JobLost, JobStatusUnknown)
}
_MAX_CONCURRENT_STOPS = 2
"""The limit for concurrent kill requests, and separately for cleanups. A request can name many jobs."""
_STALL_AFTER_S = 10.0
_RELEASE_TIMEOUT_S = 15.0
_RETRY_DELAY_S = 5.0
_READ_TIMEOUT_S = 60.0
"""How long an output reader waits for a response. It occupies a thread while it waits."""
_MAX_PROGRESS_CHARS = 4_000


class RemoteTarget:
    """Runs jobs on another host, by forwarding every call to a helper process there.

    It implements `Target` and `FailoverStore`.
    """

    def __init__(self, connect: ChannelFactory, rng: Random) -> None:
        self._connect = connect
        self._rng = rng
        self._channel: RemoteHelperRpcChannel | None = None
        self._connect_lock = asyncio.Lock()
        self._with_secrets: dict[AttemptRef, dict[str, Any]] = {}
        """The start requests of jobs that have secrets, kept until cleanup because only the worker stores secrets."""
        self._stop_reasons: dict[AttemptRef, str] = {}
        """The reasons of the jobs that were requested to stop, kept until cleanup."""
        self.on_stall: Callable[[bool], None] = lambda _: None
        """Called with `True` if a lease renewal gets no response for a while, and with `False` when one completes."""
        self._token = 0
        self._kills = CallBatcher[Any](partial(self._call_for_jobs, "kill"), _MAX_CONCURRENT_STOPS)
        self._cleanups = CallBatcher[Any](partial(self._call_for_jobs, "clean_up"), _MAX_CONCURRENT_STOPS)

    async def read_active_record(self, host: str) -> FailoverHeartbeatRecord:
        response = await self._call_with_retry("read_active_record", host=host)
        with translate_protocol_errors():
            token, payload, age_s = response
            return FailoverHeartbeatRecord(int(token), str(payload), float(age_s))

    async def acquire(self, token: int) -> bool:
        is_taken = bool(await self._call_with_retry("acquire", token=token))
        self._token = token if is_taken else 0
        return is_taken

    async def write_active_record(self, payload: str) -> Sequence[str]:
        timer = asyncio.get_running_loop().call_later(_STALL_AFTER_S, self.on_stall, True)
        try:
            response = await self._call_with_retry("write_active_record", payload=payload)
        finally:
            timer.cancel()
            self.on_stall(False)
        with translate_protocol_errors():
            return [str(host) for host in response]

    async def start(self, ref: AttemptRef, job: Job, *, metadata: str) -> JobHandle | JobPostponed:
        try:
            await self._get_channel()
        except UnavailableError as error:
            return TargetUnreachable(str(error), _RETRY_DELAY_S)
        payload = {"ref": ref, "job": codec.encode_job(job), "metadata": metadata}
        postponed = await self._call_with_retry("start", **payload)
        if postponed is None and job.secrets:
            self._with_secrets[ref] = payload
        return JobHandle(ref, metadata) if postponed is None else JobPostponed(*postponed)

    async def poll(self, jobs: Collection[JobHandle], timeout_s: float) -> Mapping[AttemptRef, JobStatus]:
        try:
            channel = await self._get_channel()
            payload = await channel.call("poll", jobs=[job.ref for job in jobs], timeout_s=timeout_s)
            with translate_protocol_errors():
                found = zip(jobs, payload, strict=True)
                return {job.ref: _STATE_ADAPTERS[kind].validate_python(raw_state) for job, (kind, raw_state) in found}
        except (UnavailableError, ProtocolError) as error:
            reason = str(error)
            await asyncio.sleep(min(timeout_s, 1.0))
            return {job.ref: JobStatusUnknown(reason) for job in jobs}

    def open_output(self, job: JobHandle) -> JobOutputReader:
        return RemoteOutputReader(self._call_once, job.ref, asyncio.get_running_loop())

    async def kill(self, job: JobHandle, reason: Literal["cancelled", "revoked"]) -> None:
        # Record this first, because the job may be cleaned up before the response arrives.
        self._stop_reasons[job.ref] = reason
        await self._kills.run((job.ref, reason))

    async def list_jobs(self) -> Sequence[JobHandle]:
        jobs = await self._call_with_retry("list_jobs")
        with translate_protocol_errors():
            return [JobHandle(codec.decode_ref(ref), str(metadata)) for ref, metadata in jobs]

    async def clean_up(self, job: JobHandle) -> None:
        self._with_secrets.pop(job.ref, None)
        self._stop_reasons.pop(job.ref, None)
        await self._cleanups.run(job.ref)

    async def _call_for_jobs(self, method: str, jobs: list[Any]) -> Sequence[str | None]:
        errors = await self._call_with_retry(method, jobs=jobs)
        with translate_protocol_errors():
            return [None if error is None else str(error) for _, error in zip(jobs, errors, strict=True)]

    async def release_pilots(self) -> None:
        """Give up the pilots that have no work, if the host is connected. Otherwise they exit after their idle time."""
        if self._channel is not None and not self._channel.is_closed:
            with suppress(OSError, UnavailableError):
                await asyncio.wait_for(self._channel.call("release_pilots"), _RELEASE_TIMEOUT_S)

    def close(self) -> None:
        """Close the channel. The remote jobs keep running."""
        self._kills.cancel()  # A retry would open another channel, which nobody closes.
        self._cleanups.cancel()
        if self._channel is not None:
            self._channel.close()

    async def call_for_files(self, method: str, **payload: Any) -> Any:
        """Call a remote method for `SshJobHost`. If a standby worker has taken over from this one, never return.

        In that case this worker soon notices that it has been replaced, and shuts down.
        """

        def report_wait(reason: str) -> None:
            wait_reporter.get()(reason and TargetOutage(reason))

        try:
            return await call_with_retry(self._call_once, method, payload, report_wait, self._rng)
        except FencedError:  # Being fenced is not a failure of the job.
            return await asyncio.get_running_loop().create_future()

    async def _call_with_retry(self, method: str, **payload: Any) -> Any:
        """Call a method, retrying with backoff until the helper responds."""
        return await call_with_retry(self._call_once, method, payload, lambda _: None, self._rng)

    async def _call_once(self, method: str, **payload: Any) -> Any:
        return await (await self._get_channel()).call(method, **payload)

    async def _get_channel(self) -> RemoteHelperRpcChannel:
        async with self._connect_lock:
            if self._channel is None or self._channel.is_closed:
                self._channel = await self._connect()
                if self._token:
                    await self._channel.call("set_lease_token", token=self._token)
                # The helper is a new process, so resend the secrets that jobs may still request.
                for payload in list(self._with_secrets.values()):
                    # That job then times out waiting for its secrets, and reports it.
                    with suppress(TaskFailedError, OSError):
                        await self._channel.call("start", **payload)
                # Resend the stop requests too, or the helper would wait for a job that never started.
                if self._stop_reasons:
                    with suppress(OSError):
                        await self._channel.call("kill", jobs=list(self._stop_reasons.items()))
            return self._channel


class RemoteOutputReader:
    """Reads a remote job's output. The methods are called in threads, and send their requests on the worker's loop."""

    def __init__(
        self, call: Callable[..., Coroutine[Any, Any, Any]], ref: AttemptRef, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._call = call
        self._ref = ref
        self._loop = loop
        self._position: list[Any] | None = None

    def read(self, max_bytes: int) -> Sequence[JobOutputChunk]:
        chunks, self._position = self._call_blocking("read", position=self._position, max_bytes=max_bytes)
        return [
            JobOutputChunk(
                "stderr" if stream == "stderr" else "stdout", codec.require_bytes(data)[:max_bytes], int(missing)
            )
            for stream, data, missing in chunks
        ]

    def skip_to_tail(self, tail_bytes: int) -> None:
        self._position = self._call_blocking("skip_to_tail", position=self._position, tail_bytes=tail_bytes)

    def read_result(self, max_bytes: int) -> bytes | None:
        payload = self._call_blocking("read_result", max_bytes=max_bytes)
        return None if payload is None else codec.require_bytes(payload)

    def read_progress(self) -> str:
        return str(self._call_blocking("read_progress"))[:_MAX_PROGRESS_CHARS]

    def _call_blocking(self, method: str, **payload: Any) -> Any:
        future = asyncio.run_coroutine_threadsafe(self._call(method, ref=self._ref, **payload), self._loop)
        try:
            return future.result(_READ_TIMEOUT_S)
        except TimeoutError:
            future.cancel()
            raise UnavailableError(f"the remote host did not respond within {_READ_TIMEOUT_S:g} s") from None
