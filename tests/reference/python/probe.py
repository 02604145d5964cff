"""Tells the campaign what a generated project executes, and lets it hold or fail one call.

The project reports over a socket. A file of executions would be one more file that Warrener sees tasks write.
The same port is the project's web service, which counts each `POST /tag`, and answers with that count.
"""

from __future__ import annotations

import http.client
import socketserver
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

_CLIENT = """\
import contextlib, os, socket, sys

PORT = {port}

def report(event, tag="-"):
    with socket.create_connection(("127.0.0.1", PORT)) as connection:
        connection.sendall(f"{{event}} {{tag}} {{os.getpid()}} {{os.environ.get('WARRENER_RUN')}}\\n".encode())
        if connection.recv(1) == b"!":
            raise ConnectionError("the source is down")

def report_function():
    # If Warrener saw this connection, no wait would release the function's process.
    with getattr(sys.modules.get("warrener.sdk.watching.audit_events"), "unwatched", contextlib.nullcontext)():
        report("function")

@contextlib.contextmanager
def execution(tag):
    assert {name!r}  # This keeps the cache keys of projects apart.
    report("start", tag)
    yield
    report("end", tag)
"""


@dataclass(frozen=True)
class Fault:
    """Where a project is disturbed, once.

    Attributes:
        event: `start` for before the call's effects, or `end` for after them.
        tag: The call.
        raises: Whether the call fails. Otherwise, it waits until `Probe.released` is set.
    """

    event: str
    tag: str
    raises: bool


class Probe:
    """Receives the reports of one project.

    Attributes:
        started: How often each call has started, in the order of the first starts.
        ended: The calls that have had all their effects.
        requests: How often each request has arrived.
        function_pids: The process of each execution of the workflow function.
        run_id: The ID of the run in which a call has last started.
    """

    def __init__(self, fault: Fault | None = None) -> None:
        self.started = Counter[str]()
        self.ended: set[str] = set()
        self.requests = Counter[str]()
        self.function_pids: list[int] = []
        self.run_id = ""
        self.reached = threading.Event()
        self.released = threading.Event()
        self._fault = fault
        self._lock = threading.Lock()

    @contextmanager
    def listen(self, name: str) -> Iterator[str]:
        """Receive reports until the context ends, and yield the source of the project's module `probe`."""
        answer = self._answer
        count_request = self._count_request

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                with suppress(ConnectionError):
                    words = self.rfile.readline().decode().split()
                    while words[:1] == ["POST"]:
                        http.client.parse_headers(self.rfile)
                        self.wfile.write(count_request(words[1].removeprefix("/")))
                        words = self.rfile.readline().decode().split()
                    if words:
                        self.wfile.write(answer(*words))

        with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
            server.daemon_threads = True
            thread = threading.Thread(target=server.serve_forever, args=(0.05,))
            thread.start()
            try:
                yield _CLIENT.format(port=server.server_address[1], name=name)
            finally:
                self.released.set()
                server.shutdown()
                thread.join()

    def clear(self) -> None:
        """Forget the executions so far."""
        self.started = Counter()
        self.ended = set()
        self.requests = Counter()
        self.function_pids = []

    def _count_request(self, tag: str) -> bytes:
        with self._lock:
            self.requests[tag] += 1
            body = str(self.requests[tag])
        return f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()

    def _answer(self, event: str, tag: str, pid: str, run_id: str) -> bytes:
        with self._lock:
            if event == "function":
                self.function_pids.append(int(pid))
            elif event == "start":
                self.started[tag] += 1
                self.run_id = run_id
            else:
                self.ended.add(tag)
            fault = self._fault
            if fault is None or (fault.event, fault.tag) != (event, tag) or self.reached.is_set():
                return b"."
            self.reached.set()
        if fault.raises:
            return b"!"
        self.released.wait()
        return b"."
