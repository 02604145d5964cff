"""Show the resources that a run's tasks used, next to those that they requested."""

from __future__ import annotations

from functools import partial

from markupsafe import Markup

from warrener.api.run_graphs import RunResourcesView
from warrener_services.gateway.web.charts.common import build_tasks_path, render_chart


def render_resources(resources: RunResourcesView, base_path: str | None) -> Markup:
    """Return the HTML for a table of each group's resource use.

    Args:
        resources: The resource use of a run.
        base_path: The prefix of all links, or `None` for a self-contained file.
    """
    return render_chart("resources.html", base_path, resources=resources, path=partial(build_tasks_path, resources.run))
