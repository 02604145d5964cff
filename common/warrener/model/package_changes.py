"""Compares two lists of packages. Each maps the name of a package to its version."""

from __future__ import annotations

from collections.abc import Mapping

PACKAGES_PART = "packages: "
"""The beginning of the name of the part of a cache key that stands for an environment. Its latest change follows."""
LISTED_PART = "a file in "
"""Likewise for the files that a script lists in place. Their pattern follows."""
REVISION_PART = "rules: "
"""The name of the part that keeps a job from results which an older version of Warrener may have got wrong."""
_MAX_NAMED_CHANGES = 3
_MAX_VERSION_CHARS = 30


def describe_package_change(before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Name the packages that were changed or removed, or return an empty string if packages were only added."""
    changed = sorted(name for name in before if before[name] != after.get(name))
    named = [_describe(name, before[name], after.get(name)) for name in changed[:_MAX_NAMED_CHANGES]]
    more = len(changed) - len(named)
    return ", ".join(named) + (f", and {more:,} more" if more else "")


def _describe(name: str, before: str, after: str | None) -> str:
    if after is None:
        return f"the package {name} was removed"
    old = before.partition(" ")[0][:_MAX_VERSION_CHARS]  # A build or a digest may follow the number.
    new = after.partition(" ")[0][:_MAX_VERSION_CHARS]
    return f"the package {name} changed" + (f" from {old} to {new}" if old != new else "")
