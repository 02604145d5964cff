"""Recognizes the packages that an installer had to replace in order to install this version of Warrener."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from functools import cache
from importlib.metadata import PackageNotFoundError, requires

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import InvalidVersion, Version

from warrener.targets.packages import normalize_name


def is_ruled_out(name: str, version: str) -> bool:
    """Return whether Warrener's requirements exclude a version of a package, as `list_packages` reports it."""
    try:
        number = Version(version.partition(" ")[0])
    except InvalidVersion:
        return False
    return not _read_requirements().get(name, SpecifierSet()).contains(number, prereleases=True)


@cache
def _read_requirements() -> dict[str, SpecifierSet]:
    """Return the allowed versions of all direct and indirect dependencies, apart from those of extras."""
    allowed = defaultdict[str, SpecifierSet](SpecifierSet)
    names = ["warrener"]
    for name in names:
        with suppress(PackageNotFoundError):
            for requirement in map(Requirement, requires(name) or ()):
                if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
                    needed = normalize_name(requirement.name)
                    if needed not in allowed:
                        names.append(needed)
                    allowed[needed] &= requirement.specifier
    return dict(allowed)
