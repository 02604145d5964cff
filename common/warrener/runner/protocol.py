"""What a worker and its runners say to each other. `fork_server.py` describes the exchange."""

from __future__ import annotations

import marshal

FORK = b"fork"
IMPORT = b"import"
"""Asks a library server for a run server. See `function_server.py`."""
READY = "ready\n"
NO_ATTEMPT = b"-"
DONE = "done\n"
MAX_REPLY_BYTES = 64 * 1024
ATTEMPT_VARIABLES = (b"WARRENER_", b"TRACEPARENT", b"GIT_CEILING_DIRECTORIES")
"""How the variables begin that differ between equal jobs."""
EXTERNAL_STOP_MESSAGE = "the runner received SIGTERM from a process other than its worker; the command was stopped"
LIMIT_STOP_REASON = "limit"  # The job has reached a limit of its host, which the error names.
MARSHAL_VERSION = 2  # A function's runner may have another version of Python than its worker.


def encode_request(variables: list[bytes], secrets: list[bytes]) -> bytes:
    """Return the request for an attempt directory. The variables are `NAME=value` records, which no file may have."""
    return marshal.dumps([variables, secrets], MARSHAL_VERSION)
