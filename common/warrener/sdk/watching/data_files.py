"""Says which of the files that a function opens are data, on which its result depends.

That is every file, inside the project or outside, apart from code, installed software, system files, temporary files,
and the settings and caches of libraries.
"""

from __future__ import annotations

import os
import sys

CODE_SUFFIXES = (".py", ".pyc", ".egg-info", ".dist-info", "__pycache__")
_PACKAGE_DIRS = frozenset(("site-packages", "dist-packages"))
_SYSTEM_DIRS = (
    "/bin", "/dev", "/etc", "/lib", "/lib64", "/nix", "/proc", "/sbin", "/snap", "/sys", "/usr", "/var/cache",
    "/var/db", "/Applications", "/Library", "/System", "/opt/homebrew", "~/Library/Caches", "~/Library/Fonts",
)  # fmt: skip
_TEMPORARY_DIRS = ("/run/user", "/tmp", "/var/tmp", "/var/folders")  # noqa: S108
_TEMPORARY_VARIABLES = ("TMPDIR", "TEMP", "TMP")
_SOFTWARE_VARIABLES = (
    "CONDA_PREFIX", "CUDA_HOME", "HF_HOME", "HF_HUB_CACHE", "MPLCONFIGDIR", "NUMBA_CACHE_DIR", "TORCH_HOME",
    "TRITON_CACHE_DIR", "XDG_CACHE_HOME",
)  # fmt: skip


class DataFiles:
    """A container of absolute paths and patterns.

    Args:
        project: The workflow's directory, if this host has it.
        site: The site's directory, whose files belong to Warrener.
    """

    def __init__(self, project: str | None, site: str) -> None:
        self._projects = _list_prefixes([project])
        software = [*_SYSTEM_DIRS, sys.prefix, sys.base_prefix, site, *map(os.environ.get, _SOFTWARE_VARIABLES)]
        temporary = _list_prefixes([*_TEMPORARY_DIRS, *map(os.environ.get, _TEMPORARY_VARIABLES)])
        # A project that lies in a temporary directory probably has its data there too.
        others = [one for one in temporary if not any(root.startswith(one) for root in self._projects)]
        self._others = (*others, *_list_prefixes(software))
        self._others_inside = tuple(
            one for one in self._others if one.startswith(self._projects) and one not in self._projects
        )

    def __contains__(self, path: str) -> bool:
        is_in_project = path.startswith(self._projects)
        if path.startswith(self._others_inside if is_in_project else self._others):
            return False
        shared = max((os.path.commonpath([root, path]) for root in self._projects), key=len, default="/")
        *parents, name = path[len(shared) :].split("/")
        if name.startswith(".") and not is_in_project:
            return False
        is_hidden = any(part.startswith(".") or part in _PACKAGE_DIRS for part in parents)
        return not is_hidden and not any(part.endswith(CODE_SUFFIXES) for part in (*parents, name))


def _list_prefixes(directories: list[str | None]) -> tuple[str, ...]:
    paths = (os.path.expanduser(one) for one in directories if one)
    return tuple({f"{path.rstrip('/')}/" for one in paths for path in (one, os.path.realpath(one))})
