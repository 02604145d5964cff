"""The paths of the web UI's pages, for the UI itself, the CLI and notifications.

A path starts with a slash and is relative to the UI's base URL, which has no trailing slash.
"""

from __future__ import annotations

import re
from urllib.parse import quote

from warrener.model.ids import ITEM_NAME_PATTERN

API_PREFIX = "/api/v1"
"""The path prefix of all routes of the REST API, except for the health check."""


def is_path_segment(name: str) -> bool:
    """Return whether a name remains one segment of a URL's path, even if something decodes and normalizes the path."""
    return name not in ("", ".", "..") and "/" not in name


def quote_segment(name: str) -> str:
    """Percent-encode a name, so that it cannot make a URL select another route.

    Browsers resolve `..` even if it is encoded. The gateway decodes `%2F` before it chooses a route, and some proxies
    resolve the `/../` that may result. A name that cannot be a segment is therefore encoded twice, and is not found.
    """
    encoded = quote(name, safe="")
    return encoded if is_path_segment(name) else quote(encoded.replace(".", "%2E") or "%00", safe="")


def build_run_path(run: str) -> str:
    """Return the path of a run's page, such as `/runs/k7f2qd1zpmjh0g0b`."""
    return f"/runs/{quote_segment(run)}"


def build_application_run_path(run: str) -> str:
    """Return the path of the page on which the user of an application sees a run and its results."""
    return f"/application-runs/{quote_segment(run)}"


def build_task_path(run: str, task: str, attempt: int | None = None) -> str:
    """Return the path of a task's page.

    Args:
        run: The run's ID.
        task: The task's name. The key of a map item may contain any character, including slashes.
        attempt: The number of the attempt to show. By default, the page shows the latest one.
    """
    segment = quote(task, safe="") if re.fullmatch(ITEM_NAME_PATTERN, task) else quote_segment(task)
    path = f"{build_run_path(run)}/tasks/{segment}"
    return path if attempt is None else f"{path}?attempt={attempt}"
