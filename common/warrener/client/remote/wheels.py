"""Brings the wheels of a project's lock file to a host that cannot download them, over one channel to the agent.

A package without a wheel for the host travels as its source archive, together with the wheels that its build needs.

client  {"lock": TEXT, "python": VERSION}
agent   {"sources": [WHEEL, ...], "python": VERSION} or {"error": TEXT}
client  {"build_locks": [TEXT, ...]}, with the build requirements of each of those
agent   {"missing": [WHEEL, ...]} or {"error": TEXT}
client  for each of those, its size on a line, and then its bytes
agent   {} or {"error": TEXT}
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import secrets
import tempfile
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, BinaryIO

from warrener.client.remote.protocol import AgentUnavailableError, Stream
from warrener.core.errors import InvalidRequestError, describe_error
from warrener.formats.redaction import redact_secrets
from warrener.fs.confined_reader import UnreadableFileError
from warrener.fs.threads import run_in_thread
from warrener.targets.environments.brought_wheels import (
    Wheel,
    get_version,
    get_wheel_dir,
    list_urls,
    locate_requirements,
    select_wheels,
)

WHEELS_SERVICE = "wheels"
_PART_BYTES = 1024 * 1024
_PROBE_TIMEOUT_S = 3.0
_DOWNLOAD_TIMEOUT_S = 60.0


async def send_wheels(
    stream: Stream, lock: str, python: str | None, directory: Path, notify: Callable[[str], None]
) -> None:
    """Do the client's part. `directory` is the workflow's, in which uv finds the project's package indexes.

    Raises:
        InvalidRequestError: If a wheel does not exist, or cannot be downloaded or stored.
        AgentUnavailableError: If the connection ends. The wheels that have arrived are kept.
    """
    reader, writer = stream
    with closing(writer):
        _send(writer, lock=lock, python=python)
        reply = await _receive(reader)
        sources = [Wheel(*fields) for fields in reply["sources"]]
        build_locks = [await _lock_build(source, lock, reply["python"], directory) for source in sources]
        _send(writer, build_locks=build_locks)
        missing = [Wheel(*fields) for fields in (await _receive(reader))["missing"]]
        if missing:
            notify("The host cannot reach the package index, so this machine brings the project's packages.")
        for number, wheel in enumerate(missing, start=1):
            notify(f"Uploading {wheel.name} ({number} of {len(missing)})")
            with tempfile.TemporaryFile() as file:
                await _download(wheel, "".join([lock, *build_locks]), file)
                try:
                    await _send_file(writer, file)
                except ConnectionError:  # The reply says why the agent has stopped reading.
                    break
        await _receive(reader)


async def _lock_build(source: Wheel, lock: str, python: str, directory: Path) -> str:
    from warrener.workflows.lock_files import lock_build_requirements

    with tempfile.TemporaryFile() as file:
        await _download(source, lock, file)
        try:
            return await run_in_thread(lock_build_requirements, file, python, directory)
        except UnreadableFileError as error:
            problem = f"the host cannot reach the package index, and has to build {source.name}, but {error}"
            raise InvalidRequestError(redact_secrets(problem)) from None


async def _send_file(writer: asyncio.StreamWriter, file: BinaryIO) -> None:
    writer.write(b"%d\n" % file.tell())
    file.seek(0)
    while part := file.read(_PART_BYTES):
        writer.write(part)
        await writer.drain()


async def _download(wheel: Wheel, lock: str, file: BinaryIO) -> None:
    import httpx

    from warrener.config.http_clients import create_http_client
    from warrener.config.transport_security import create_https_context

    if f'"{wheel.url}"' not in lock:  # A host must not make this machine fetch anything else.
        raise InvalidRequestError(f"the host has asked for {wheel.name[:200]!r}, which is not in the lock file")
    try:
        async with (
            create_http_client(create_https_context(), _DOWNLOAD_TIMEOUT_S) as http,
            http.stream("GET", wheel.url, follow_redirects=True) as response,
        ):
            response.raise_for_status()
            async for part in response.aiter_bytes(_PART_BYTES):
                file.write(part)
    except httpx.HTTPError as error:
        problem = redact_secrets(f"{wheel.url}: {describe_error(error)}")
        raise InvalidRequestError(f"neither the host nor this machine can download {problem}") from None


async def receive_wheels(stream: Stream) -> None:
    """Do the agent's part."""
    reader, writer = stream
    with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError, ValueError):
        request = json.loads(await reader.readline())
        requirements = locate_requirements(request["lock"], request["python"])
        try:
            is_needed = requirements.exists() or not await _can_download(list_urls(request["lock"]))
            wheels = select_wheels(request["lock"], request["python"]) if is_needed else []
            is_complete = requirements.exists() and not _list_missing(wheels)
            sources = [] if is_complete else [wheel for wheel in wheels if wheel.is_source]
            python = ".".join(map(str, get_version(request["python"], request["lock"])))
            _send(writer, sources=sources, python=python)
            build_locks = json.loads(await reader.readline())["build_locks"]
            tools = [wheel for lock in build_locks for wheel in select_wheels(lock, request["python"] or python)]
            missing = _list_missing([*tools, *wheels])
            _send(writer, missing=missing)
            for wheel in missing:
                await _store(wheel, reader)
            if wheels and not requirements.exists():
                new = requirements.with_suffix(f".{secrets.token_hex(8)}")
                new.write_text("".join(f"{wheel.requirement}\n" for wheel in wheels))
                new.replace(requirements)
            _send(writer)
        except InvalidRequestError as error:
            _send(writer, error=str(error))
        except OSError as error:
            _send(writer, error=f"cannot store the project's packages in {get_wheel_dir()}: {error.strerror}")


def _list_missing(wheels: list[Wheel]) -> list[Wheel]:
    return [wheel for wheel in dict.fromkeys(wheels) if not (get_wheel_dir() / wheel.name).exists()]


async def _can_download(urls: list[str]) -> bool:
    import urllib.error
    import urllib.request

    def try_first() -> None:
        urllib.request.urlopen(urls[0], timeout=_PROBE_TIMEOUT_S).close()  # noqa: S310 - the user's own lock file

    try:
        if urls:
            await asyncio.wait_for(asyncio.to_thread(try_first), _PROBE_TIMEOUT_S)
    except OSError as error:
        return isinstance(error, urllib.error.HTTPError)  # The installer may have a login for it.
    return True


async def _store(wheel: Wheel, reader: asyncio.StreamReader) -> None:
    remaining_bytes = int(await reader.readline())
    digest = hashlib.sha256()
    get_wheel_dir().mkdir(mode=0o700, parents=True, exist_ok=True)
    new = get_wheel_dir() / f".new-{secrets.token_hex(8)}"
    try:
        with new.open("xb") as file:
            while remaining_bytes:
                part = await reader.readexactly(min(remaining_bytes, _PART_BYTES))
                remaining_bytes -= len(part)
                digest.update(part)
                file.write(part)
            file.flush()
            await run_in_thread(os.fsync, file.fileno())
        if wheel.sha256 not in ("", digest.hexdigest()):
            raise InvalidRequestError(f"{wheel.name} does not have the hash that the lock file lists")
        new.replace(get_wheel_dir() / wheel.name)
    finally:
        new.unlink(missing_ok=True)


def _send(writer: asyncio.StreamWriter, **message: Any) -> None:
    writer.write(json.dumps(message).encode() + b"\n")


async def _receive(reader: asyncio.StreamReader) -> dict[str, Any]:
    with suppress(ConnectionError, ValueError):
        message: dict[str, Any] = json.loads(await reader.readline())
        if "error" in message:
            raise InvalidRequestError(message["error"])
        return message
    raise AgentUnavailableError("the connection to the project's server has ended; repeat the command")
