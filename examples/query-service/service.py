"""Answer `GET /WORD` with a run of the workflow `search`. The variable PORT selects the port."""

import json
import os
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

from queries import search

from warrener import Client, TaskFailedError


class SearchHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        run = client.submit(search, {"word": unquote(self.path[1:])})
        try:
            answer = run.result()
        except TaskFailedError:
            self.send_error(HTTPStatus.INTERNAL_SERVER_ERROR, f"Run {run.id} failed")
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "application/json")
        self.send_header("X-Cache", "hit" if client.get_task(run.id, "scan").cache_hit else "miss")
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())


address = ("127.0.0.1", int(os.environ.get("PORT", "8000")))
with Client() as client, ThreadingHTTPServer(address, SearchHandler) as server, suppress(KeyboardInterrupt):
    print(f"Listening on http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
