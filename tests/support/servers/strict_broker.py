"""A proxy that makes any RabbitMQ release as strict as the strictest one, and records what it has refused.

* A declaration needs the permission `configure`, even if it is passive (4.2.6 and 4.3.0). Whatever passes this rule
  also passes that of later releases, for which any permission on the exchange or queue is enough.
* Transient queues must be exclusive, and a prefetch count must not be global (4.3).
* The maximum frame size must be at least 8,192 bytes (4.1).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from typing import Self

from pamqp import commands, frame
from yarl import URL

from tests.support.servers.process import HOST

_METHOD_FRAME = 1
_FRAME_HEADER_BYTES = 7
_PROTOCOL_HEADER_BYTES = 8
_MIN_FRAME_MAX = 8192


class StrictBrokerProxy:
    """Use it as `async with StrictBrokerProxy(port, configure) as proxy`, with each user's pattern for `configure`."""

    def __init__(self, broker_port: int, configure: Mapping[str, str]) -> None:
        self.violations: list[tuple[str, str]] = []
        """The user and the subject of each request that broke a rule."""
        self._broker_port = broker_port
        self._configure = configure
        self._consumers: dict[str, tuple[asyncio.StreamWriter, int]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, HOST, 0)
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def redirect(self, url: str) -> str:
        """Return a broker URL that leads through this proxy."""
        return str(URL(url).with_port(self._server.sockets[0].getsockname()[1]))

    def time_out_consumer(self, tag: str) -> None:
        """Cancel a consumer and keep its queue, as a quorum queue of RabbitMQ 4.3 does at the consumer timeout."""
        client, channel = self._consumers[tag]
        client.write(frame.marshal(commands.Basic.Cancel(tag, nowait=True), channel))

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._tasks.add(asyncio.create_task(self._relay(reader, writer)))

    async def _relay(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        responses, broker = await asyncio.open_connection(HOST, self._broker_port)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._relay_requests(requests, client, broker))
                while True:
                    client.write(await _read_frame(responses))
        except* (EOFError, OSError):
            pass
        finally:
            client.close()
            broker.close()

    async def _relay_requests(
        self, requests: asyncio.StreamReader, client: asyncio.StreamWriter, broker: asyncio.StreamWriter
    ) -> None:
        broker.write(await requests.readexactly(_PROTOCOL_HEADER_BYTES))
        user = ""
        while True:
            data = await _read_frame(requests)
            if data[0] == _METHOD_FRAME:
                _, channel, method = frame.unmarshal(data)
                if isinstance(method, commands.Connection.StartOk):
                    user = method.response.split("\0")[1]
                elif isinstance(method, commands.Basic.Consume):
                    self._consumers[method.consumer_tag] = client, channel
                elif violation := self._find_violation(user, method):
                    self.violations.append((user, violation))
                    if isinstance(method, commands.Exchange.Declare | commands.Queue.Declare):
                        method.passive = False  # Every release then checks the permission.
                        data = frame.marshal(method, channel)
            broker.write(data)

    def _find_violation(self, user: str, method: object) -> str | None:
        match method:
            case commands.Exchange.Declare(exchange=name) | commands.Queue.Declare(queue=name) if not re.search(
                self._configure[user], name
            ):
                return name
            case commands.Queue.Declare(passive=False, durable=False, exclusive=False):
                return "a transient queue that is not exclusive"
            case commands.Basic.Qos(global_=True):
                return "a global prefetch count"
            case commands.Connection.TuneOk(frame_max=size) if 0 < size < _MIN_FRAME_MAX:
                return "a small maximum frame size"
        return None


async def _read_frame(reader: asyncio.StreamReader) -> bytes:
    header = await reader.readexactly(_FRAME_HEADER_BYTES)
    return header + await reader.readexactly(int.from_bytes(header[3:], "big") + 1)
