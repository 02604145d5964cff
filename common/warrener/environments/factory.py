"""The kinds of environments, by the name of their manager."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from warrener.environments.base import Environment
    from warrener.environments.venv import Builder
    from warrener.fs.site import Site


def open_environments(
    site: Site, *, environ: Mapping[str, str], builder: Builder = "auto"
) -> Mapping[str, Environment]:
    """Return every kind of environment that this worker builds.

    `environ` is the environment of the program: it names the sources of packages. `builder` forces uv or pip.
    """
    from warrener.environments.venv import VenvEnvironment  # only here: every worker uses this package to clean up

    venv: Environment = VenvEnvironment(site.environments, environ=environ, builder=builder)
    return {venv.manager: venv}
