"""The wheels of a project's lock file that a client has brought, because this host cannot download them.

~/.local/share/warrener/wheels/NAME.whl      a wheel
~/.local/share/warrener/wheels/NAME.tar.gz   the source archive of a package that has no wheel for this host
~/.local/share/warrener/wheels/DIGEST.txt    the requirements that replace one lock file, once all have arrived
"""

from __future__ import annotations

import hashlib
import platform
import re
import shutil
import sys
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote, urlsplit

from warrener.core.errors import InvalidRequestError

if TYPE_CHECKING:
    from packaging.specifiers import SpecifierSet

_MINOR_VERSIONS = range(30, 6, -1)


class Wheel(NamedTuple):
    """A file of a lock file, with the requirement that installs it."""

    requirement: str
    name: str
    url: str
    sha256: str

    @property
    def is_source(self) -> bool:
        """Whether it is a source archive, from which the installer has to build the wheel."""
        return not self.name.endswith(".whl")


def get_wheel_dir() -> Path:
    """Return the directory with the user's wheels."""
    return Path.home() / ".local/share/warrener/wheels"


def locate_requirements(lock: str, python: str | None) -> Path:
    """Return the path of the file that replaces a `pylock.toml` for a version of Python, or else for this one."""
    key = f"{platform.machine()} {get_version(python, lock)} {lock.strip()}"
    return get_wheel_dir() / f"{hashlib.sha256(key.encode()).hexdigest()[:32]}.txt"


def list_urls(lock: str) -> list[str]:
    """Return the URL of a file of each package of a `pylock.toml` that has one."""
    packages = tomllib.loads(lock).get("packages", ())
    files = (package["wheels"][0] if package.get("wheels") else package.get("sdist", {}) for package in packages)
    return [file["url"] for file in files if "url" in file]


def select_wheels(lock: str, python: str | None) -> list[Wheel]:
    """Return the files of a `pylock.toml` that an installer would choose on this host.

    Raises:
        InvalidRequestError: If a package has neither a suitable wheel nor a source archive.
    """
    from packaging.markers import Marker
    from packaging.tags import compatible_tags, cpython_tags
    from packaging.utils import parse_wheel_filename

    major, minor = version = get_version(python, lock)
    abis = [f"cp{major}{minor}t"] if python and python.endswith("t") else None
    tags = [*cpython_tags(version, abis), *compatible_tags(version, f"cp{major}{minor}")]
    ranks = {tag: len(tags) - position for position, tag in reversed([*enumerate(tags)])}
    environment = {"python_version": f"{major}.{minor}", "python_full_version": f"{major}.{minor}.99"}

    def rank(wheel: dict[str, Any]) -> int:
        return max(ranks.get(tag, 0) for tag in parse_wheel_filename(_get_file_name(wheel))[3])

    selected = []
    for package in tomllib.loads(lock).get("packages", ()):
        if "marker" in package and not Marker(package["marker"]).evaluate(environment):
            continue
        if "path" in package.get("archive", {}):  # It travels with the workflow.
            continue
        best = max((wheel for wheel in package.get("wheels", ()) if "url" in wheel), key=rank, default=None)
        if best is None or not rank(best):
            best = package.get("sdist", {})
        if "url" not in best:
            raise InvalidRequestError(
                f"the host cannot reach the package index, and the lock file has no wheel of {package['name']} for "
                f"Python {major}.{minor} on it; lock a version that has one, or give the tasks a `container`"
            )
        requirement = f"{package['name']}=={package['version']}"
        selected.append(Wheel(requirement, _get_file_name(best), best["url"], best.get("hashes", {}).get("sha256", "")))
    return selected


def _get_file_name(wheel: dict[str, Any]) -> str:
    return unquote(urlsplit(wheel["url"]).path).rpartition("/")[2]


def read_required_python(lock: str) -> SpecifierSet:
    """Return the versions of Python that a `pylock.toml` accepts."""
    from packaging.specifiers import SpecifierSet

    found = re.search(r"^requires-python *= *[\"'](.*)[\"']", lock.partition("[[packages]]")[0], re.MULTILINE)
    return SpecifierSet(found[1] if found else "", prereleases=True)


def list_accepted_minors(required: SpecifierSet) -> list[int]:
    """Return the minor numbers of Python 3 of which some release is accepted, the newest first."""
    return [minor for minor in _MINOR_VERSIONS if any(f"3.{minor}.{patch}" in required for patch in range(40))]


def get_version(python: str | None, lock: str) -> tuple[int, int]:
    """Return the major and minor number of a version of Python, or else of the one that this host uses for a lock."""
    if python and "." in python:
        major, minor, *_ = python.removesuffix("t").split(".")
        return int(major), int(minor)
    if platform.python_version() not in (required := read_required_python(lock)):
        for number in list_accepted_minors(required):
            if shutil.which(f"python3.{number}"):
                return 3, number
    return sys.version_info.major, sys.version_info.minor
