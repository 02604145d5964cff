"""Apply a configuration file that administrators manage, and show what it changes."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from warrener.api.admin import ConfigFileVersionView
from warrener.core.json_utils import Json
from warrener.workflows.targets_config import diff_configs
from warrener_services.cli.formatting.terminal import print_json, print_line


def apply_admin_file(
    desired: Mapping[str, Json],
    current: ConfigFileVersionView,
    apply: Callable[..., ConfigFileVersionView] | None,
    *,
    as_json: bool,
) -> None:
    """Replace the installation's targets file or scheduling policy with `desired`, and print the differences.

    If `apply` is `None`, this is a dry run, and the differences are only printed.
    """
    lines = diff_configs(current.file, desired)
    if lines and apply is not None:
        current = apply(desired, after=current.version)
    if as_json:
        print_json({"changes": lines, "version": current.version, "applied": bool(lines) and apply is not None})
        return
    for line in lines:
        print_line(line)
    if not lines:
        print_line("No changes.")
    elif apply is not None:
        print_line(f"Version {current.version} applies to runs that are planned from now on.")
