"""Lists the packages of a virtual environment or a conda environment, from the records that installers leave.

This module also runs on the hosts of jobs, where it can import only the standard library.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from warrener.files.digests import DigestCache, get_stamp, is_settled
from warrener.fs.safe_io import read_regular_file
from warrener.targets.programs import CONDA_RECORDS, VENV_CONFIG, hash_file, is_environment

_PYTHON_VERSION_PATTERN = re.compile(r"^version(?:_info)? *= *(\d+(?:\.\d+){1,2})", re.MULTILINE)
_HOME_PATTERN = re.compile(r"^home *= *(.+)$", re.MULTILINE)
_SYSTEM_PACKAGES_PATTERN = re.compile(r"^include-system-site-packages *= *true", re.MULTILINE)
_DIGEST_CHARS = 8
_MAX_RECORD_BYTES = 1 << 26


class _Installed(NamedTuple):
    """The versions of some packages by name, and the directories with the modules of the editable ones."""

    versions: dict[str, str]
    sources: dict[str, list[Path]]


def list_packages(prefix: str, digests: DigestCache, *, with_sources: bool) -> dict[str, str]:
    """Return the version of each package in an environment, or nothing for another directory. This blocks.

    A version ends with a digest where it does not identify the package, as for one from a repository.

    Args:
        prefix: The environment's directory.
        digests: The worker's remembered digests.
        with_sources: Whether the current code of an editable package is a part of its version.
    """
    if not is_environment(prefix):
        return {}
    root = Path(prefix)
    packages = dict[str, str]()
    config = ""
    with suppress(OSError):
        config = _read_text(root / VENV_CONFIG)
    if found := _PYTHON_VERSION_PATTERN.search(config):
        packages["python"] = found[1]
    own = sorted(root.glob("lib/python3*/site-packages"))
    for directory in (*_list_system_directories(config), *own, root / CONDA_RECORDS):
        with suppress(OSError):
            stats = directory.stat()
            read = _read_records if is_settled(stats) else _read_records.__wrapped__
            installed = read(directory, get_stamp(stats))
            packages |= installed.versions
            for name, sources in installed.sources.items() if with_sources else ():
                packages[name] += f" (code {_hash_sources(sources, digests)})"
    return packages


def normalize_name(name: str) -> str:
    """Return the name of a Python package in the form that PEP 503 defines."""
    return re.sub(r"[-_.]+", "-", name).lower()


def _list_system_directories(config: str) -> list[Path]:
    """Return the package directories that a virtual environment with `--system-site-packages` shares."""
    home = _HOME_PATTERN.search(config)
    if home is None or not _SYSTEM_PACKAGES_PATTERN.search(config):
        return []
    base = Path(home[1]).parent
    return sorted([*base.glob("lib/python3*/site-packages"), *base.glob("lib/python3*/dist-packages")])


@lru_cache(maxsize=32)
def _read_records(directory: Path, _stamp: str) -> _Installed:
    """Read a `site-packages` or `conda-meta` directory. Installing or removing a package changes its stamp."""
    installed = _Installed({}, {})
    for record in sorted(directory.iterdir()):
        if directory.name == CONDA_RECORDS and record.suffix == ".json":
            name, *version = record.stem.rsplit("-", 2)
            installed.versions[name] = " ".join(version)
        elif record.suffix in (".dist-info", ".egg-info"):
            _add_python_package(installed, record)
    return installed


def _add_python_package(installed: _Installed, record: Path) -> None:
    module_name, _, version = record.stem.partition("-")
    name = normalize_name(module_name)
    if name == "warrener":  # Its upgrade must neither repeat a project's jobs nor stop its unfinished runs.
        return
    installed.versions[name] = version
    with suppress(OSError, ValueError, KeyError):
        origin = json.loads(_read_text(record / "direct_url.json"))  # See PEP 610.
        if origin.get("dir_info", {}).get("editable"):
            project = Path(unquote(urlsplit(origin["url"]).path))
            if sources := _find_sources(project, module_name, record):
                installed.sources[name] = sources
        else:
            # The other lines describe scripts and metadata, which contain the path of the environment.
            lines = _read_text(record / "RECORD").splitlines()
            own = sorted(line for line in lines if not line.startswith(("..", record.name)) and ".pyc," not in line)
            installed.versions[name] += f" (files {_hash(own)})"


def _find_sources(project: Path, module_name: str, record: Path) -> list[Path]:
    """Return the directories and files with the modules of an editable package."""
    roots = _list_import_roots(record)
    if inner := [root for root in roots if root.resolve() != project.resolve()]:
        return inner
    names = {module_name, module_name.lower()}
    with suppress(OSError):
        names.update(_read_text(record / "top_level.txt").split())
    parents = (project, project / "src", project / "python")
    candidates = (parent / f"{name}{suffix}" for parent in parents for name in sorted(names) for suffix in ("", ".py"))
    if named := [path for path in candidates if path.exists()]:
        return named
    # The project's name says nothing about its packages.
    markers = (marker for parent in parents for marker in sorted(parent.glob("*/__init__.py")))
    return [marker.parent for marker in markers if marker.parent.name != "tests"]


def _list_import_roots(record: Path) -> list[Path]:
    """Return the directories that the `.pth` files of a package add to the module search path."""
    names = (line.partition(",")[0] for line in _read_text(record / "RECORD").splitlines())
    texts = (_read_text(record.parent / name) for name in names if name.endswith(".pth"))
    return [Path(line) for text in texts for line in text.splitlines() if line.startswith("/")]


def _hash_sources(sources: list[Path], digests: DigestCache) -> str:
    found = []
    for source in sources:
        for path in _iter_files(source):
            with suppress(OSError):
                found.append(f"{path.relative_to(source.parent)} {hash_file(str(path), digests)}")
    return _hash(sorted(found))


def _iter_files(source: Path) -> Iterator[Path]:
    """Yield the modules in a directory, and the data files inside its packages."""
    if source.is_file():
        yield source
    packages = set[str]()
    for parent, directories, names in os.walk(source):
        directories[:] = [name for name in directories if name != "__pycache__" and not name.startswith(".")]
        if "__init__.py" in names or str(Path(parent).parent) in packages:
            packages.add(parent)
        for name in names:
            is_data = parent in packages and not name.startswith(".") and not name.endswith("~")
            if is_data or name.endswith((".py", ".so")):
                yield Path(parent, name)


def _read_text(path: Path) -> str:
    return read_regular_file(path, _MAX_RECORD_BYTES).decode(errors="replace")


def _hash(lines: list[str]) -> str:
    return hashlib.sha256(json.dumps(lines).encode()).hexdigest()[:_DIGEST_CHARS]
