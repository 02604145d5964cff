"""Creates the environment builders of a worker."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from warrener.environments.base import EnvironmentBuilder
    from warrener.fs.site import SiteLayout
    from warrener_services.env_setup.builders.venv import InstallerChoice


def open_environments(
    site: SiteLayout, *, environ: Mapping[str, str], builder: InstallerChoice = "auto"
) -> Mapping[str, EnvironmentBuilder]:
    """Return the builders that this worker supports, keyed by manager name.

    Args:
        site: The site in which environments are built.
        environ: The worker's environment variables, which configure the package indexes.
        builder: The installer to use. `auto` uses uv if it is installed, and pip otherwise.
    """
    # Imported lazily, because every worker imports this package for cleanup but few build environments.
    from warrener_services.env_setup.builders.venv import VenvBuilder

    venv: EnvironmentBuilder = VenvBuilder(site.environments_dir, environ=environ, builder=builder)
    return {venv.manager: venv}
