"""The paths of the web UI's pages, for the UI itself, the CLI and notifications.

A path starts with a slash and is relative to the UI's base URL, which has no trailing slash.
"""

from __future__ import annotations

from urllib.parse import quote


def build_run_path(run: str) -> str:
    """Return the path of a run's page, such as `/runs/k7f2qd1zpmjh0g0b`."""
    return f"/runs/{quote(run, safe='')}"


def build_task_path(run: str, task: str, attempt: int | None = None) -> str:
    """Return the path of a task's page.

    Args:
        run: The run's ID.
        task: The task's name. The key of a map item may contain any character, including slashes.
        attempt: The number of the attempt to show. By default, the page shows the latest one.
    """
    path = f"{build_run_path(run)}/tasks/{quote(task, safe='')}"
    return path if attempt is None else f"{path}?attempt={attempt}"
