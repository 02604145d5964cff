"""A small web server for tests, which can also imitate broken servers."""

from __future__ import annotations

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class FakeResponse:
    body: bytes = b""
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    announced_bytes: int | None = None  # A false Content-Length to send.
    unannounced: bool = False  # Send no Content-Length, so that the body ends when the connection closes.
    stalls: bool = False  # Stop in the middle of the body until the server shuts down.
    drips: bool = False  # Keep sending single bytes until the client disconnects or the server shuts down.
    sent_bytes: int | None = None  # Close the connection after this much of the body.
    head_status: int | None = None  # The status for a HEAD request, if it differs.
    then: FakeResponse | None = None  # The response to the next request for the same path.


class WebServer:
    """Serves `pages` by path, and records the `Host`, `Range` and `Cookie` of requests, and the bodies of POSTs."""

    def __init__(self, context: ssl.SSLContext | None = None) -> None:
        self.pages: dict[str, FakeResponse] = {}
        self.requests: list[tuple[str, str]] = []  # The method and the path of each request.
        self.hosts: list[str] = []
        self.ranges: list[str] = []
        self.cookies: list[str] = []
        self.posts: list[tuple[str, bytes]] = []
        self.request_received = threading.Event()
        self.stopping = threading.Event()
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._make_handler())
        if context is not None:
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.port = int(self._server.server_address[1])

    def url(self, path: str, host: str = "127.0.0.1", scheme: str = "http") -> str:
        return f"{scheme}://{host}:{self.port}{path}"

    @contextmanager
    def serve(self) -> Iterator[WebServer]:
        thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield self
        finally:
            self.stopping.set()
            self._server.shutdown()
            self._server.server_close()
            thread.join()

    def _make_handler(self) -> type[BaseHTTPRequestHandler]:
        web = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                web.posts.append((self.path, self.rfile.read(int(self.headers["Content-Length"]))))
                self.do_GET()

            def do_HEAD(self) -> None:
                web.requests.append(("HEAD", self.path))
                page = web.pages.get(self.path, FakeResponse(status=404))
                self.send_response(page.head_status or page.status)
                for name, value in {**page.headers, "Content-Length": str(len(page.body))}.items():
                    self.send_header(name, value)
                self.end_headers()

            def do_GET(self) -> None:
                web.requests.append((self.command, self.path))
                web.hosts.append(self.headers["Host"])
                web.ranges.append(self.headers.get("Range", ""))
                web.cookies.append(self.headers.get("Cookie", ""))
                web.request_received.set()
                page = web.pages.get(self.path, FakeResponse(b"nothing here", 404))
                if page.then is not None:
                    web.pages[self.path] = page.then
                self.send_response(page.status)
                for name, value in page.headers.items():
                    self.send_header(name, value)
                if not page.unannounced:
                    size_bytes = len(page.body) if page.announced_bytes is None else page.announced_bytes
                    self.send_header("Content-Length", str(size_bytes))
                self.end_headers()
                if page.sent_bytes is not None:
                    self.wfile.write(page.body[: page.sent_bytes])
                    return
                half = len(page.body) // 2
                self.wfile.write(page.body[:half])
                self.wfile.flush()
                if page.stalls:
                    web.stopping.wait(30)
                with suppress(ConnectionError):  # The client may disconnect.
                    while page.drips and not web.stopping.wait(0.01):
                        self.wfile.write(b".")
                    self.wfile.write(page.body[half:])

            def log_message(self, *_args: object) -> None:
                """Suppress the request log."""

        return Handler
