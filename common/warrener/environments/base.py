"""An environment is a Python with packages, for jobs.

The promises of an implementation:

* The same recipe on the same platform gives the same folder, named by the digest of both; it is built once, however
  many tasks and processes ask at the same time, and is complete by an atomic rename.
* A failed or killed build leaves no folder that looks like an environment.
* Failure raises TaskFailed(ENV) with the end of the builder's output.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from warrener.core.ids import RunId
from warrener.workflow.spec.kinds import EnvSpec

BuildLogCallback = Callable[[Literal["stdout", "stderr"], str], None]
"""Takes the output of a builder, line by line; cheap, never blocks."""


@dataclass(frozen=True, slots=True)
class BuiltEnvironment:
    """An environment that is ready."""

    path: Path
    digest: str
    python: Path
    site_packages: Path
    reused: bool
    duration_s: float


class EnvironmentBuilder(Protocol):
    """One kind of environment, such as `venv`."""

    manager: str

    async def build(self, spec: EnvSpec, *, log: BuildLogCallback, run: RunId | None = None) -> BuiltEnvironment:
        """Build the environment of a recipe below the site's folder, or find it built.

        It stays at least until `run`, which uses it, is over.
        """
        ...
