"""Turns the packages of an environment into a part of a cache key that stays the same when a package is only added.

A digest of the packages would change with each addition. A site therefore remembers the *generations* of each
environment. A generation has a random ID, and all packages that jobs have seen under that ID. An environment belongs
to a generation while it has all of those in the same versions. So every result under an ID was computed with packages
that the environment still has. The exception is a package that an upgrade of Warrener had to replace in the environment
that both share. That upgrade must not repeat finished work, so the generation goes on with the new version.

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

    def identify(
        self, environment: Sequence[str], packages: dict[str, str], *, is_saved: bool, has_warrener: bool = False
    ) -> Generation:
        """Return the generation to which an environment belongs now. This blocks.

        Args:
            environment: What distinguishes it from others, such as its project, host and directory.
            packages: Its packages.
            is_saved: False for a dry run, which changes nothing.
            has_warrener: Whether it is the environment of this process.

        Raises:
            OSError: If the history cannot be written.
        """
        if self._site.storage:
            return Generation(_hash(packages), "", packages)
        path = self._site.packages_dir / f"{_hash(environment)}.json"
        if not is_saved:
            return _advance(self._read(path), packages, has_warrener=has_warrener)[-1]
        path.parent.mkdir(parents=True, exist_ok=True)
        with (
            open_directory(path.parent) as directory,
            open_for_append(".lock", dir_fd=directory) as lock,
            hold_lock(lock),
        ):
            before = self._read(path)
            after = _advance(before, packages, has_warrener=has_warrener)
            if after != before:
                write_atomically(directory, path.name, json.dumps(after).encode(), mode=0o666, sync=True)
                os.fsync(directory)
        self._latest[tuple(environment)] = after[-1]
        return after[-1]

    def _read(self, path: Path) -> list[Generation]:
        try:
            return self._adapter.validate_json(read_regular_file(path, _MAX_HISTORY_BYTES))
        except (OSError, ValueError):  # Without a history, jobs run again.
            keep_unreadable(path)
            return []


def _advance(history: Sequence[Generation], packages: dict[str, str], *, has_warrener: bool) -> list[Generation]:
    """Return a history that ends with the generation of these packages."""
    matches = [generation for generation in history if generation.packages.items() <= packages.items()]
    if not matches and history and has_warrener and _has_only_forced_changes(history[-1].packages, packages):
        matches = [history[-1]]
    if not matches:
        change = describe_package_change(history[-1].packages, packages) if history else ""
        return [*history, Generation(secrets.token_hex(16), change, packages)][-_MAX_GENERATIONS:]
    latest = matches[-1]
    others = [generation for generation in history if generation is not latest]
    return [*others, latest._replace(packages=packages)]


def _has_only_forced_changes(before: Mapping[str, str], after: Mapping[str, str]) -> bool:
    from warrener_services.job_submission.inputs.own_requirements import is_ruled_out

    return all(name in after and is_ruled_out(name, version) for name, version in before.items() - after.items())


def _hash(value: Sequence[str] | Mapping[str, str]) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]
