"""Builds and reuses the environments of a site, for all builders and on any host."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from warrener.formats.json_utils import Json
from warrener.model.ids import DEFAULT_PROJECT
from warrener.targets.environments.base import EnvironmentBuilder, EnvironmentBuildPlan, EnvironmentRequest
from warrener.targets.environments.host import EnvironmentBuildContext, EnvironmentHost
from warrener.targets.environments.lifecycle import get_project_marker

_LOCK_POLL_INTERVAL_S = 0.25


@dataclass(frozen=True, slots=True)
class BuiltEnvironment:
    """An environment that is ready to use. `python` is `None` unless it is known to have a Python."""

    path: Path
    packages: Sequence[str]
    python: Path | None
    details: Mapping[str, Json]
    reused: bool
    modules: Sequence[str] = ()

    @property
    def digest(self) -> str:
        """Identifies the packages and the loaded modules, however they were requested and wherever they are."""
        return _hash([*self.packages, *self.modules])


async def get_or_build(
    builder: EnvironmentBuilder, request: EnvironmentRequest, host: EnvironmentHost, pinned: Sequence[str] = ()
) -> BuiltEnvironment:
    """Reuse an existing environment, or build it. An unfinished build is removed when the host's agent is closed.

    Args:
        builder: The builder for the request's manager.
        request: The software to install.
        host: Where to install it. The environment is kept at least until the host's run has finished.
        pinned: The packages that the request resolved to earlier in the same run, which it must get again.

    Raises:
        TaskFailedError: If the build fails. The cause is `ENV`.
        OSError: If the host's files cannot be accessed.
    """
    plan = await builder.plan(request, host)
    key = compute_key(request, plan.platform, host.project)
    found = await _acquire(host, key, plan)
    directory = Path(found["path"])
    is_ready = found["state"] == "ready"
    exact = builder.pin(request, pinned) if pinned and found.get("packages") != [*pinned] else request
    # What a plan retains needs its environment even if the run does not, because cleanup would not find it otherwise.
    if not is_ready and exact != request and plan.retain is None:
        await host.call("discard", path=found["path"])
    elif not is_ready:
        found["packages"] = sorted(await plan.install(EnvironmentBuildContext(host, directory)))
        for name in (_get_stamp(found["packages"]), get_project_marker(host.project)):
            await EnvironmentBuildContext(host, directory).write_file(name, "")
        await host.call("publish", path=found["path"], key=key, packages=found["packages"])
    if plan.retain is not None:
        await plan.retain(EnvironmentBuildContext(host, directory))
    if exact != request:
        return await get_or_build(builder, exact, host)
    python = directory / plan.python if plan.python else None
    details = {**plan.details, "stamp": _get_stamp(found["packages"])}
    return BuiltEnvironment(directory, found["packages"], python, details, is_ready)


def _get_stamp(packages: Sequence[str]) -> str:
    """Return the name of a file by which a job notices that another run has rebuilt the directory differently."""
    return f".stamp-{_hash(packages)[:16]}"


async def _acquire(host: EnvironmentHost, key: str, plan: EnvironmentBuildPlan) -> dict[str, Any]:
    """Wait until an environment is ready, or until this task holds the lock for building it."""
    has_waited = False
    while True:
        found: dict[str, Any] = await host.call("acquire", key=key, run=host.run_id, python=plan.python)
        if found["damage"]:
            host.log("stdout", f"the environment is damaged ({found['damage']}): rebuilding it\n")
        if found["state"] != "busy":
            return found
        if not has_waited:
            host.log("stdout", f"another task is building the environment {found['path']}: waiting for it\n")
        has_waited = True
        await asyncio.sleep(_LOCK_POLL_INTERVAL_S)


def compute_key(request: EnvironmentRequest, platform: str, project: str = DEFAULT_PROJECT) -> str:
    """Return the digest after which an environment's directory is named.

    It does not depend on the order of the requirements, or on how the request spells the Python version. An unpinned
    requirement keeps the version that its project's first build at this site installed.
    """
    return _hash(
        asdict(request) | {"requirements": sorted(set(request.requirements)), "python": platform, "project": project}
    )


def _hash(value: Json) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
