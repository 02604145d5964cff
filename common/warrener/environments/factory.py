"""The kinds of environments, by the name of their manager."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from warrener.environments.base import EnvironmentBuilder
    from warrener.environments.venv import InstallerChoice
    from warrener.fs.site import SiteLayout


def open_environments(
    site: SiteLayout, *, environ: Mapping[str, str], builder: InstallerChoice = "auto"
) -> Mapping[str, EnvironmentBuilder]:
    """Return every kind of environment that this worker builds.

    `environ` is the environment of the program: it names the sources of packages. `builder` forces uv or pip.
    """
    from warrener.environments.venv import VenvBuilder  # only here: every worker uses this package to clean up

    venv: EnvironmentBuilder = VenvBuilder(site.environments_dir, environ=environ, builder=builder)
    return {venv.manager: venv}
