"""`warrener serve external`."""

from __future__ import annotations

from warrener_services.cli.command_groups import command
from warrener_services.cli.commands.serve import read_cluster_settings, run_service_and_exit


@command()
def serve_external() -> None:
    """Launch, poll and cancel jobs in external systems.

    Example: WARRENER_EXTERNAL_SYSTEMS=external.yaml warrener serve external
    """
    from warrener_plugins.external.__main__ import run

    run_service_and_exit("external", run, read_cluster_settings())
