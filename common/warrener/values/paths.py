"""The one spelling of a path, which is used wherever paths are compared."""

from __future__ import annotations


def normalize_path(path: str) -> str:
    """Return a POSIX path without `.` components, repeated slashes or a trailing slash.

    Args:
        path: A relative or absolute path. `..` components are kept, because resolving them needs the file system.

    Returns:
        The normalized path; empty for the current directory.
    """
    return "/" * path.startswith("/") + "/".join(part for part in path.split("/") if part not in ("", "."))
