"""Says which requests need more than the gateway, so that a local server starts its other services for them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from urllib.parse import unquote

from warrener.api.kinds import KINDS
from warrener.formats.json_utils import Json

_HANDLED_BY_GATEWAY = re.compile(
    r"/runs/results|/cleanups|/dry-runs|/login-codes|/deployments(?!.*/(trigger|backfills)$).*|/apply"
    r"|/runs/[^/]+/(check-inputs|delete)|/(cache|me/|projects|uploads).*"
    + "".join(f"|/(?:{kind.path_pattern})" for kind in KINDS.values() if not kind.needs_scheduler)
)
"""The paths of requests that only read or store something, although their method is not GET."""


def needs_scheduler(method: str, path: str) -> bool:
    """Return whether a request needs a scheduler or a worker. Its `path` is relative to `API_PREFIX`."""
    return method != "GET" and not _HANDLED_BY_GATEWAY.fullmatch(path)


def list_affected_runs(path: str, body: Json) -> Sequence[str]:
    """Return the runs that a request which needs a scheduler may set to work, or nothing if it may be any run."""
    if path in ("/runs/cancel", "/runs/rerun") and isinstance(body, dict):
        runs = body.get("runs")
        return [*map(str, runs)] if isinstance(runs, list) else []
    found = re.fullmatch(r"/runs/([^/]+)/.*", path)
    return [unquote(found[1])] if found else []
