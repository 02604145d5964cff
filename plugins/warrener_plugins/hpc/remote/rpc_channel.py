"""An RPC client that multiplexes concurrent requests to a remote helper over one pair of streams."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from random import Random
from typing import Any, Protocol

import structlog

from warrener.core.backoff import Backoff
from warrener.core.errors import (
    DiskFullError,
    FailureCause,
    FencedError,
    TaskFailedError,
    UnavailableError,
    describe_error,
)
from warrener.files.base import WaitReporter
from warrener.formats.control_characters import shorten_reason
from warrener.targets.base import DISK_FULL_ADVICE, DISK_FULL_PATTERN
from warrener_plugins.hpc.remote import codec
from warrener_plugins.hpc.remote.bootstrap import build_helper_archive

log = structlog.get_logger(__name__)

_HANDSHAKE_TIMEOUT_S = 60.0


class RpcChannelClosedError(UnavailableError):
    """The channel has closed. The helper may or may not have received the request."""


class StreamWriterLike(Protocol):
    """The stream to which requests are written."""

    def write(self, data: bytes, /) -> object: ...
    async def drain(self) -> None: ...


ChannelFactory = Callable[[], Awaitable["RemoteHelperRpcChannel"]]
"""Opens a channel and completes its handshake, or raises `UnavailableError` with the reason."""


class ProtocolError(OSError):
    """The remote host sent a malformed response."""


@contextmanager
def translate_protocol_errors() -> Iterator[None]:
    """Convert errors from parsing a response into `ProtocolError`."""
    try:
        yield
    except (ValueError, TypeError, LookupError, OverflowError) as error:
        raise ProtocolError("the remote host sent a malformed response") from error


async def call_with_retry(
    call: Callable[..., Awaitable[Any]],
    method: str,
    params: Mapping[str, Any],
    report_wait: WaitReporter,
    rng: Random | None = None,
) -> Any:
    """Call a method of a helper until that responds. Meanwhile, `report_wait` is told why it does not."""
    backoff = Backoff(rng)
    reasons = set[str]()
    while True:
        try:
            result = await call(method, **params)
        except UnavailableError as error:
            if str(error) not in reasons:
                log.warning("remote host unavailable, retrying", method=method, reason=str(error))
            reasons.add(str(error))
            report_wait(str(error))
            await backoff.wait()
        else:
            if reasons:
                report_wait("")
            return result


def _add_advice(message: str) -> str:
    """Add the remedy to a helper's error if it reports a full disk, which can make any request fail."""
    return f"{message}; {DISK_FULL_ADVICE}" if DISK_FULL_PATTERN.search(message) else message


class RemoteHelperRpcChannel:
    """An RPC connection to a Warrener helper process on another host.

    Call `handshake` first. The `close` callback must close the streams.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: StreamWriterLike, close: Callable[[], object]) -> None:
        self._reader = reader
        self._writer = writer
        self._close = close
        self._request_ids = itertools.count()
        self._pending: dict[int, asyncio.Future[Mapping[str, Any]]] = {}
        self._parts: dict[int, bytearray] = {}
        self._read_task: asyncio.Task[None] | None = None
        self.is_closed = False
        self.banner_bytes = 0
        """The number of bytes that the host printed before the helper started."""

    async def handshake(self, options: Mapping[str, Any]) -> None:
        """Start the remote helper process, uploading its code if needed. After a failure, call `close`.

        Raises:
            RpcChannelClosedError: If the process ends or does not respond.
            UnavailableError: If it reports that it cannot run.
        """
        setting = options.get("python_setting")
        remedy = f"set {setting or 'WARRENER_TARGET_PYTHON'} to its path"
        remedy += "" if setting else ", or load it in WARRENER_TARGET_INIT"
        archive, digest, modules = build_helper_archive()
        try:
            async with asyncio.timeout(_HANDSHAKE_TIMEOUT_S):
                self._writer.write(json.dumps({**options, "digest": digest, "modules": modules}).encode() + b"\n")
                status = await self._read_status()
                if status == "send-archive":
                    self._writer.write(b"%d\n" % len(archive) + archive)
                    await self._writer.drain()
                    status = await self._read_status()
        except Exception as error:
            raise RpcChannelClosedError(f"cannot start Python 3.11 or newer; {remedy}") from error
        if status != "ready":
            old = status.removeprefix("unsupported-python ")
            reason = status.removeprefix("error ")
            raise UnavailableError(
                f"Python 3.11 or newer is required on the remote host, but it has {old[:20]}; {remedy}"
                if old != status
                else _add_advice(shorten_reason(reason))
            )
        self._read_task = asyncio.create_task(self._read_responses())

    async def call(self, method: str, **params: Any) -> Any:
        """Call a method of the helper and return its result.

        Errors from the helper are re-raised as `TaskFailedError`, `FencedError`, `DiskFullError`, `UnavailableError`,
        `OSError` or `RuntimeError`.

        Raises:
            RpcChannelClosedError: If the channel closes before the response arrives.
        """
        if self.is_closed:
            raise RpcChannelClosedError("the connection to the remote host is closed")
        request_id = next(self._request_ids)
        first, *others = codec.encode_message({"id": request_id, "method": method, "params": params})
        future = self._pending[request_id] = asyncio.get_running_loop().create_future()
        try:
            self._writer.write(first)
            while others:
                await self._writer.drain()
                self._writer.write(others.pop(0))
            response = await future
        except OSError as error:
            raise RpcChannelClosedError("the connection to the remote host is closed") from error
        except asyncio.CancelledError:
            # An abandoned poll would consume the updates that the next poll waits for. Other calls run to completion.
            if method == "poll" or others:
                with suppress(OSError):
                    self._writer.write(codec.encode_frame({"id": request_id}))
            raise
        finally:
            self._pending.pop(request_id, None)
            self._parts.pop(request_id, None)
        if "task_failed" in response:
            cause, message, blames_host = response["task_failed"]
            raise TaskFailedError(FailureCause(cause), str(message), blames_host=bool(blames_host))
        if "unavailable" in response:
            raise UnavailableError(shorten_reason(str(response["unavailable"])))
        if "fenced" in response:
            raise FencedError(str(response["fenced"])[:500])
        if "disk_full" in response:
            raise DiskFullError(shorten_reason(str(response["disk_full"])))
        if "error" in response:
            message = _add_advice(f"on the remote host: {response['error']}")
            raise (OSError if response.get("os_error") else RuntimeError)(message)
        return response["result"]

    def close(self) -> None:
        """Close the channel. The remote jobs keep running."""
        self.is_closed = True
        if self._read_task is not None:
            self._read_task.cancel()
        self._fail_pending()
        self._close()

    async def _read_status(self) -> str:
        """Return the next handshake status, skipping any login banner before it."""
        self.banner_bytes += len(await self._reader.readuntil(codec.HANDSHAKE_MARKER)) - len(codec.HANDSHAKE_MARKER)
        return (await self._reader.readuntil(b"\n")).decode(errors="replace").strip()

    async def _read_responses(self) -> None:
        """Read and dispatch responses until the channel closes or fails."""
        try:
            while True:
                (length,) = codec.FRAME_LENGTH.unpack(await self._reader.readexactly(codec.FRAME_LENGTH.size))
                if length > codec.MAX_FRAME_BYTES:
                    break
                self._resolve_response(codec.decode_frame(await self._reader.readexactly(length)))
        except Exception as error:  # noqa: BLE001 - every transport has its own exception types
            log.info("connection to a remote host lost", reason=describe_error(error))
        finally:
            self.is_closed = True
            self._fail_pending()

    def _resolve_response(self, frame: dict[str, Any]) -> None:
        future = self._pending.get(frame["id"])
        if future is not None and not future.done() and (response := codec.assemble_message(frame, self._parts)):
            future.set_result(response)

    def _fail_pending(self) -> None:
        for future in self._pending.values():
            if not future.done():
                future.set_exception(RpcChannelClosedError("the connection to the remote host was lost"))
