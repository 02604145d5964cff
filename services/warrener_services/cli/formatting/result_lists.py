"""Choose which of many published files the summary of a run names."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Sequence
from itertools import takewhile

_LOG_DIRECTORIES = frozenset({"log", "logs", "benchmarks"})


def select_main_results(paths: Sequence[str], limit: int) -> list[str]:
    """Return all paths if they fit the limit, and otherwise those that a reader most likely looks for.

    Logs are left out, unless there is nothing else. A file that is the only one of its type in its directory, such as
    a report, comes before those that exist for each sample. Among equals, the higher directory comes first.
    """
    if len(paths) <= limit:
        return [*paths]
    root = _find_common_directory(paths)  # The project itself may be in a directory named `logs`.
    results = [path for path in paths if not _is_log(path.removeprefix(root))] or paths
    counts = Counter(map(_get_group, results))
    return sorted(results, key=lambda path: (counts[_get_group(path)], path.count("/")))[:limit]


def _find_common_directory(paths: Sequence[str]) -> str:
    """Return the directory that has all paths. Unlike `commonpath`, this leaves URLs as they are."""
    pairs = zip(min(paths).split("/")[:-1], max(paths).split("/")[:-1], strict=False)
    return "/".join(first for first, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))


def _is_log(path: str) -> bool:
    return path.endswith(".log") or not _LOG_DIRECTORIES.isdisjoint(path.split("/")[:-1])


def _get_group(path: str) -> tuple[str, str]:
    return posixpath.dirname(path), posixpath.splitext(path)[1]
