"""The folders at a site: those that runs left, and environments with their uses."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from warrener.environments.uses import UNMARKED, mark_use, uses_folder, uses_of
from warrener.files.regular import entered
from warrener.files.site import Site
from warrener.ids import RunId, is_project_name

_RUN: Final = re.compile(r"([0-9a-hjkmnp-tv-z]{16})")
_PROJECT: Final = re.compile(r"([a-z0-9-]{1,64})")
_ATTEMPT: Final = re.compile(r"(?:lost-)?([0-9a-hjkmnp-tv-z]{16})-\d{1,9}-\d{1,9}")
_ENVIRONMENT: Final = re.compile(r"([0-9a-f]{32})")
_INPUT: Final = re.compile(r"([0-9a-f]{64}|\.[0-9a-f]{16}\.part)")

Place = tuple[Path, str]
"""A folder, and a name in it."""


@dataclass(frozen=True, slots=True)
class UsedEnvironment:
    """An environment, and its runs, each with the time of its last use."""

    folder: Path
    uses: Mapping[RunId, float]
    marks: Mapping[str, float]
    """All marks as they stand there, also unknown ones."""

    @property
    def places(self) -> list[Place]:
        return [(self.folder.parent, self.folder.name), (self.folder.parent, uses_folder(self.folder).name)]


def left_by_runs(site: Site) -> dict[RunId, list[Place]]:
    """Return the places with folders of runs."""
    found: dict[RunId, list[Place]] = {}
    folders = [(folder, _RUN) for folder in (*run_folders(site), site.replaced)]
    folders += [(folder, _ATTEMPT) for folder in (site.attempts, site.outputs, site.work)]
    for folder, pattern in folders:
        for run, name in _named(folder, pattern):
            found.setdefault(RunId(run), []).append((folder, name))
    return found


def run_folders(site: Site) -> list[Path]:
    """Return the folders that hold the folders of runs: one for each project."""
    named = sorted(name for _, name in _named(site.runs, _PROJECT) if is_project_name(name))
    return [site.runs, *(site.runs / name for name in named if _is_open(site.runs / name))]


def _is_open(folder: Path) -> bool:
    """Tell whether a name leads to a readable folder: other things beside runs may come from jobs."""
    try:
        with entered(folder):
            return True
    except OSError:
        return False


def environments_of(site: Site) -> list[UsedEnvironment]:
    """Return the environments of a site."""
    return [_used(site.environments / name) for _, name in _named(site.environments, _ENVIRONMENT)]


def inputs_of(site: Site) -> list[str]:
    """Return the names of the files that are kept for other runs, and of those that did not arrive as a whole."""
    return [name for _, name in _named(site.inputs, _INPUT)]


def _used(folder: Path) -> UsedEnvironment:
    marks = uses_of(folder)
    if not marks:
        with suppress(OSError):
            mark_use(folder, UNMARKED)
            marks = uses_of(folder)
    uses = {RunId(name): at for name, at in marks.items() if _RUN.fullmatch(name)}
    return UsedEnvironment(folder, uses, marks)


def _named(folder: Path, pattern: re.Pattern[str]) -> Iterator[tuple[str, str]]:
    """Yield the names of one kind in a folder; other names belong to somebody else."""
    with suppress(FileNotFoundError), entered(folder) as inside, os.scandir(inside) as entries:
        for entry in entries:
            if match := pattern.fullmatch(entry.name):
                yield match[1], entry.name
