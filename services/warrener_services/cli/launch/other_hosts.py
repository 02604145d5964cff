"""Connects an agent to a server on another login node, or in a batch job, that shares the project's file system.

The server has no port, and nodes often refuse SSH logins from each other. So the agent listens instead, for a moment,
and writes a *request* into the state directory. The server looks there twice a second, and starts a second agent that
calls the first one back. The request has a new key and its certificate, which both ends of that TLS connection present
and which is all that they trust. Only the project's owner can read it.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from warrener.config.state_directory import explain_os_errors, read_record
from warrener.core.errors import GatewayUnavailableError
from warrener.core.system.host import get_host_name

if TYPE_CHECKING:
    from warrener.client.remote.protocol import Stream

REQUESTS_DIR = "calls"
_NEW_SUFFIX = ".new"
_TAKEN_SUFFIX = ".taken"
_HANDOVER_SUFFIX = ".handover"
_POLL_S = 0.1
_TAKE_TIMEOUT_S = 4.0
_CALL_TIMEOUT_S = 60.0
_READ_BYTES = 256 * 1024


async def call_server(state: Path, host: str) -> Stream | None:
    """Return the streams of an agent beside the server on a host, or None if no server takes the request.

    Raises:
        GatewayUnavailableError: If the server cannot reach this host.
    """
    path = state / REQUESTS_DIR / secrets.token_hex(8)
    connected: asyncio.Future[Stream] = asyncio.get_running_loop().create_future()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if connected.done():
            writer.close()
        else:
            writer.write(b"\n")
            connected.set_result((reader, writer))

    listener = socket.create_server(("", 0))
    try:
        _write_request(path, listener.getsockname()[1])
        context = _create_context(ssl.PROTOCOL_TLS_SERVER, path)
        server = await asyncio.start_server(accept, sock=listener, ssl=context)
        try:
            path.rename(path.with_suffix(_NEW_SUFFIX))
            await asyncio.wait([connected], timeout=_TAKE_TIMEOUT_S)
            with suppress(FileNotFoundError):
                path.with_suffix(_NEW_SUFFIX).unlink()
                return None
            await asyncio.wait([connected], timeout=_CALL_TIMEOUT_S)
        finally:
            server.close()
    finally:
        listener.close()
        for suffix in ("", _NEW_SUFFIX, _TAKEN_SUFFIX):
            path.with_suffix(suffix).unlink(missing_ok=True)
    if not connected.done():
        raise GatewayUnavailableError(
            f"the project's server runs on {host}, and cannot open a TCP connection to {get_host_name()}; its "
            "runs continue. Give --on the name of that host, or log in there"
        )
    return connected.result()


def answer_calls(state: Path) -> None:
    """Start an agent for each new request in a server's state directory, or stop for a handover. This blocks."""
    with suppress(OSError):
        for name in os.listdir(f"{state}/{REQUESTS_DIR}"):  # noqa: PTH208 - this runs twice a second
            if name == f"{os.getpid()}{_HANDOVER_SUFFIX}":
                (state / REQUESTS_DIR / name).unlink()
                os.kill(os.getpid(), signal.SIGTERM)
            elif name.endswith(_NEW_SUFFIX):
                new = state / REQUESTS_DIR / name
                taken = new.rename(new.with_suffix(_TAKEN_SUFFIX))
                command = [sys.executable, "-P", "-m", f"{__package__}.agent", str(taken)]
                agent = subprocess.Popen(command, stdin=subprocess.DEVNULL)  # noqa: S603 - this is our own module
                threading.Thread(target=agent.wait, name="agent reaper", daemon=True).start()


def request_handover(state: Path) -> None:
    """Make a project's server stop, on whichever host it is, and wait for that. Its batch jobs continue."""
    record = read_record(state)
    if record is None:
        return
    path = state / REQUESTS_DIR / f"{record.pid}{_HANDOVER_SUFFIX}"
    with explain_os_errors(state):
        path.parent.mkdir(mode=0o700, exist_ok=True)
        path.touch()
    started_s = time.monotonic()
    while read_record(state) == record:
        if time.monotonic() > started_s + (_TAKE_TIMEOUT_S if path.exists() else _CALL_TIMEOUT_S):
            break  # It has crashed.
        time.sleep(_POLL_S)
    path.unlink(missing_ok=True)


async def call_back(request: Path) -> Stream:
    """Connect to the agent that has written a request, at whichever of its addresses works. Exit if none does."""
    context = _create_context(ssl.PROTOCOL_TLS_CLIENT, request)
    listener = json.loads(request.read_text().partition("\n")[0])  # noqa: ASYNC240 - nothing else runs yet

    async def connect(address: str) -> Stream:
        reader, writer = await asyncio.open_connection(address, listener["port"], ssl=context)
        try:
            line = await reader.readline()  # The other agent confirms only the first connection.
        except BaseException:
            writer.close()
            raise
        if not line:
            raise ConnectionResetError
        return reader, writer

    tries = [asyncio.create_task(connect(address)) for address in listener["addresses"]]
    try:
        for finished in asyncio.as_completed(tries, timeout=_CALL_TIMEOUT_S):
            with suppress(OSError):
                return await finished
    finally:
        for task in tries:
            task.cancel()
        await asyncio.gather(*tries, return_exceptions=True)
    sys.exit(f"cannot call back a command at port {listener['port']} of {', '.join(listener['addresses'])}")


async def relay(first: Stream, second: Stream) -> None:
    """Copy bytes between two connections until either has ended."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(_READ_BYTES):
                writer.write(data)
                await writer.drain()

    copies = [asyncio.create_task(copy(first[0], second[1])), asyncio.create_task(copy(second[0], first[1]))]
    try:
        await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
    finally:
        second[1].transport.abort()
        for task in copies:
            task.cancel()
        await asyncio.wait(copies)


def _write_request(path: Path, port: int) -> None:
    """Write this host's addresses as one line of JSON, and then a new key with its certificate."""
    import psutil
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    interfaces = psutil.net_if_addrs().values()
    addresses = [one.address for interface in interfaces for one in interface if one.family == socket.AF_INET]
    key = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "warrener")])
    now = datetime.now(UTC)
    certificate = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), now - timedelta(days=1), now + timedelta(days=1)
    ).sign(key, None)
    pem = serialization.Encoding.PEM
    parts = (
        json.dumps({"addresses": addresses, "port": port}).encode() + b"\n",
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        certificate.public_bytes(pem),
    )
    with explain_os_errors(path.parents[1]):
        path.parent.mkdir(mode=0o700, exist_ok=True)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.writelines(parts)


def _create_context(protocol: int, request: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(request)
    context.load_verify_locations(request)
    return context
