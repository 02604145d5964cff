"""Generate the reference of the Prometheus metrics from their definitions, and the list of alert rules."""

from __future__ import annotations

from importlib import import_module

import yaml

from generators.base import DOCS, replace_section
from warrener.runtime.metrics import Metric

FILE = "operating/metrics.md"
_MODULES = {
    "Every service": "warrener.runtime.health",
    "The whole installation": "warrener_services.scheduler.loop.installation_metrics",
    "Each scheduler": "warrener_services.scheduler.loop.metrics",
    "Each worker": "warrener.worker.metrics",
    "Each gateway": "warrener_services.gateway.state.metrics",
    "Each gossip service": "warrener_services.gossip.metrics",
    "Alerts, in each gossip service": "warrener_services.alerts.metrics",
    "Each autoscaler": "warrener_plugins.autoscaler.metrics",
}
_RULES = DOCS.parent / "deploy/monitoring/alerts.yml"


def list_metrics() -> dict[str, list[Metric]]:
    """Return the definitions of all metrics, by the title of their section."""
    return {
        title: [value for value in vars(import_module(module)).values() if isinstance(value, Metric)]
        for title, module in _MODULES.items()
    }


def _render_metrics(title: str, metrics: list[Metric]) -> str:
    lines = [f"### {title}", "", "| metric | type | labels | meaning |", "|---|---|---|---|"]
    for metric in metrics:
        labels = ", ".join(f"`{label}`" for label in metric.labels)
        lines.append(f"| `{metric.name}` | {metric.type} | {labels} | {metric.description} |")
    return "\n".join(lines)


def _render_rules() -> str:
    (group,) = yaml.safe_load(_RULES.read_text())["groups"]
    lines = ["| alert | severity | after | what to do |", "|---|---|---|---|"]
    lines += [
        f"| `{rule['alert']}` | {rule['labels']['severity']} | {rule['for']} | {rule['annotations']['description']} |"
        for rule in group["rules"]
    ]
    return "\n".join(lines)


def render_page(current: str) -> str:
    """Return the page with its generated sections updated."""
    tables = "\n\n".join(_render_metrics(title, metrics) for title, metrics in list_metrics().items())
    return replace_section(replace_section(current, "metrics", tables), "rules", _render_rules())
