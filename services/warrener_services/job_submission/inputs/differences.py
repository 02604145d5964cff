"""Says whether a difference in the inputs of a finished job outdates its result, or only raises a doubt.

A cached job has promised that it can be repeated, so every difference outdates it. Any other job may have side effects.
What its user has declared, such as an input, a script or a variable, outdates it too. But new software, or a file that
it merely names, may be a corrected table or a renewed token, and only a person can tell.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from warrener.files.manifest import describe_file_change
from warrener.model.package_changes import PACKAGES_PART
from warrener.sdk.watching.write_log import Writes
from warrener_services.job_submission.inputs.undeclared_reads import ObservedFiles


class Difference(NamedTuple):
    """How the inputs of a task differ from those with which it ran. See `InputDigests`."""

    change: str = ""
    doubt: str = ""


class ChainFiles(NamedTuple):
    """What the jobs of a chain have written. `writes` lacks the results that a linked run has made again."""

    writes: Writes
    all_writes: Writes
    observed: ObservedFiles

    def is_remade(self, directory: str | None, name: str) -> bool:
        """Return whether a file that has changed is such a result. It outdates its readers."""
        return self.all_writes.is_left_by_calls(os.path.realpath(Path(directory or "/", name)))


def compare_uncached(
    old: Mapping[str, str], new: Mapping[str, str], is_certain: Callable[[str], bool], *, is_function: bool
) -> Difference:
    """Return the difference between the parts of an uncached job's digest, whose variables and URLs are the same.

    Args:
        old: The parts with its earlier files. The others, such as its packages, are the present ones.
        new: The present parts.
        is_certain: Returns whether a change to the file with a name outdates the job.
        is_function: Whether it is a function, whose only software is its packages.
    """
    changed = [name for name in old.keys() | new.keys() if old.get(name) != new.get(name)]
    if certain := {*filter(is_certain, changed)}:
        before, after = ({name: parts[name] for name in certain & parts.keys()} for parts in (old, new))
        return Difference(change=describe_file_change(before, after))
    if changed:
        return Difference(doubt=describe_file_change(old, new))
    upgrades = "; ".join(name.removeprefix(PACKAGES_PART) for name in new if name.startswith(PACKAGES_PART))
    return Difference(doubt=upgrades if is_function and upgrades else "a program or a package changed")
