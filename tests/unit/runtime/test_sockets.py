"""Tests of the sockets on which the services listen."""

from __future__ import annotations

import asyncio
import socket

from warrener.runtime.sockets import open_tcp_socket


async def test_accepted_connection_sends_small_writes_without_delay() -> None:
    accepted: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    with open_tcp_socket("http://127.0.0.1:0", socket.AF_INET, ("127.0.0.1", 0), setting="listen") as listener:
        async with await asyncio.start_server(lambda _, writer: accepted.put_nowait(writer), sock=listener):
            with socket.create_connection(listener.getsockname()):
                writer = await accepted.get()
                no_delay = writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
                writer.close()
                await writer.wait_closed()
    assert no_delay
