"""The request loop of a remote helper. It reads requests from stdin and dispatches each one to a method."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import structlog
from structlog.processors import JSONRenderer, add_log_level, format_exc_info

from warrener.core.errors import DiskFullError, FencedError, TaskFailedError, UnavailableError
from warrener_plugins.hpc.remote import codec

_MAX_BUFFER_BYTES = 1024 * 1024


def serve_rpc(handler: object) -> None:
    """Serve requests by calling the handler's method of the same name, until the channel closes."""
    response_fd = os.dup(1)
    os.dup2(2, 1)  # Redirect stdout to stderr, so that log output cannot corrupt the responses.
    structlog.configure(  # The worker parses these lines, and writes them to its own log.
        processors=[add_log_level, format_exc_info, JSONRenderer(default=str)],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
    )
    asyncio.run(_serve(handler, response_fd))


async def _serve(handler: object, response_fd: int) -> None:
    """Handle requests concurrently. A message that contains only a request ID cancels that request."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=_MAX_BUFFER_BYTES)
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    transport, protocol = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, os.fdopen(response_fd, "wb"))
    writer = asyncio.StreamWriter(transport, protocol, None, loop)
    tasks: dict[int, asyncio.Task[None]] = {}
    parts: dict[int, bytearray] = {}
    while True:
        try:
            (length,) = codec.FRAME_LENGTH.unpack(await reader.readexactly(codec.FRAME_LENGTH.size))
            request = codec.assemble_message(codec.decode_frame(await reader.readexactly(length)), parts)
        except asyncio.IncompleteReadError:
            break
        if request is None:
            continue
        request_id = request["id"]
        if "method" in request:
            tasks[request_id] = asyncio.create_task(
                _handle_request(getattr(handler, request["method"]), request, writer)
            )
            tasks[request_id].add_done_callback(partial(tasks.pop, request_id))
        elif request_id in tasks:
            tasks[request_id].cancel()
    for task in tasks.values():
        task.cancel()


async def _handle_request(
    method: Callable[..., Awaitable[Any]], request: dict[str, Any], writer: asyncio.StreamWriter
) -> None:
    try:
        await _send(writer, {"id": request["id"], "result": await method(**request["params"])})
    except UnavailableError as error:
        response: dict[str, Any] = {"unavailable": str(error)}
    except TaskFailedError as error:
        response = {"task_failed": [error.cause, str(error), error.blames_host]}
    except FencedError as error:
        response = {"fenced": str(error)}
    except DiskFullError as error:
        response = {"disk_full": str(error)}
    except Exception as error:  # noqa: BLE001 - the error is sent to the client
        is_os_error = isinstance(error, OSError)
        response = {"error": str(error) if is_os_error else f"{type(error).__name__}: {error}", "os_error": is_os_error}
    else:
        return
    await _send(writer, {"id": request["id"], **response})


async def _send(writer: asyncio.StreamWriter, message: dict[str, Any]) -> None:
    for frame in codec.encode_message(message):
        writer.write(frame)
        await writer.drain()
