"""The control socket of an embedded server."""

from __future__ import annotations

import asyncio
from pathlib import Path

from warrener.client.state_directory import claim_server, connect_to_control_socket
from warrener_services.cli.launch.control import ControlServer


async def test_watcher_learns_of_an_action_that_arrives_before_the_server_is_ready(tmp_path: Path) -> None:
    claim = claim_server(tmp_path, "read-only")
    server, watcher = ControlServer(claim), connect_to_control_socket(claim.record)
    (connection,) = server._accept_pending()
    server._add_watcher(connection, can_replace=True)
    try:
        asyncio.get_running_loop().call_soon(server.announce_ready)
        async with server.keep_running([]) as can_run:
            assert not can_run
            server.request_full_server()
        await asyncio.sleep(0)
        connection.socket.close()
        assert {"action": True} in [*iter(watcher.wait_for_message, None)]
    finally:
        watcher.socket.close()
        claim.release()
        claim.close()
