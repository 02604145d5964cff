"""Turns the packages of an environment into a part of a cache key that stays the same when a package is only added.

A digest of the packages would change with each addition. A site therefore remembers the *generations* of each
environment. A generation has a random ID, and all packages that jobs have seen under that ID. An environment belongs
to a generation while it has all of those in the same versions. So every result under an ID was computed with packages
that the environment still has.

Hosts that keep their files in a bucket share no directory in which they could agree on an ID. They use a digest.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from pydantic import TypeAdapter

from warrener.fs.locks import hold_lock
from warrener.fs.safe_io import keep_unreadable, open_directory, open_for_append, read_regular_file, write_atomically
from warrener.fs.site_layout import SiteLayout
from warrener.model.package_changes import describe_package_change

_MAX_HISTORY_BYTES = 64 * 1024 * 1024
_MAX_GENERATIONS = 20


class Generation(NamedTuple):
    """A state of an environment. `change` says how it differs from the one before."""

    id: str
    change: str
    packages: dict[str, str]


class PackageHistory:
    """The generations of the environments that the jobs of one site use."""

    def __init__(self, site: SiteLayout) -> None:
        self._site = site
        self._latest: dict[tuple[str, ...], Generation] = {}
        self._adapter = TypeAdapter(list[Generation], config={"defer_build": True})

    def get_latest(self, environment: Sequence[str], packages: Mapping[str, str]) -> Generation | None:
        """Return the last result of `identify`, if an environment has not changed since."""
        latest = self._latest.get(tuple(environment))
        return latest if latest is not None and latest.packages == packages else None

    def identify(self, environment: Sequence[str], packages: dict[str, str], *, is_saved: bool) -> Generation:
        """Return the generation to which an environment belongs now. This blocks.

        Args:
            environment: What distinguishes it from others, such as its project, host and directory.
            packages: Its packages.
            is_saved: False for a dry run, which changes nothing.

        Raises:
            OSError: If the history cannot be written.
        """
        if self._site.storage:
            return Generation(_hash(packages), "", packages)
        path = self._get_path(environment)
        if not is_saved:
            return _advance(self._read(path), packages)[-1]
        path.parent.mkdir(parents=True, exist_ok=True)
        with (
            open_directory(path.parent) as directory,
            open_for_append(".lock", dir_fd=directory) as lock,
            hold_lock(lock),
        ):
            before = self._read(path)
            after = _advance(before, packages)
            if after != before:
                write_atomically(directory, path.name, json.dumps(after).encode(), mode=0o666, sync=True)
                os.fsync(directory)
        self._latest[tuple(environment)] = after[-1]
        return after[-1]

    def list_replaced_by_warrener(self, environment: Sequence[str], packages: Mapping[str, str]) -> list[Generation]:
        """Return the generations that differ from some packages only in versions that Warrener cannot use. This blocks.

        If Warrener is installed in that environment, it was its own upgrade that ended these generations.
        """
        from warrener_services.job_submission.inputs.own_requirements import is_ruled_out

        found = []
        for generation in () if self._site.storage else self._read(self._get_path(environment)):
            changed = generation.packages.items() - packages.items()
            if changed and all(name in packages and is_ruled_out(name, version) for name, version in changed):
                found.append(generation)
        return found

    def _get_path(self, environment: Sequence[str]) -> Path:
        return self._site.packages_dir / f"{_hash(environment)}.json"

    def _read(self, path: Path) -> list[Generation]:
        try:
            return self._adapter.validate_json(read_regular_file(path, _MAX_HISTORY_BYTES))
        except (OSError, ValueError):  # Without a history, jobs run again.
            keep_unreadable(path)
            return []


def _advance(history: Sequence[Generation], packages: dict[str, str]) -> list[Generation]:
    """Return a history that ends with the generation of these packages."""
    matches = [generation for generation in history if generation.packages.items() <= packages.items()]
    if not matches:
        change = describe_package_change(history[-1].packages, packages) if history else ""
        return [*history, Generation(secrets.token_hex(16), change, packages)][-_MAX_GENERATIONS:]
    latest = matches[-1]
    others = [generation for generation in history if generation is not latest]
    return [*others, latest._replace(packages=packages)]


def _hash(value: Sequence[str] | Mapping[str, str]) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]
