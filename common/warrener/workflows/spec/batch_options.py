"""The options that a job passes to its batch system, such as `target_options: {partition: gpu}`."""

from __future__ import annotations

import re
from typing import Annotated, Any, Final

from pydantic import (
    BeforeValidator,
    ValidationInfo,
    WithJsonSchema,
)

from warrener.formats.validation_messages import (
    format_name,
    suggest_name,
)
from warrener.workflows.spec.base import UNRENDERED_CONTEXT
from warrener.workflows.templates import TEMPLATE_OPEN

BATCH_OPTIONS: Final = (
    "account", "begin", "cluster-constraint", "clusters", "comment", "constraint", "contiguous", "core-spec",
    "cores-per-socket", "cpu-freq", "cpus-per-gpu", "deadline", "distribution", "exclude", "exclusive", "gpu",
    "gpu-bind", "gpu-freq", "gpus", "gpus-per-node", "gpus-per-socket", "gpus-per-task", "gres", "gres-flags", "hint",
    "licenses", "mail-type", "mail-user", "mcs-label", "mem-bind", "mem-per-cpu", "mem-per-gpu", "mincpus", "network",
    "nice", "nodelist", "ntasks-per-core", "ntasks-per-gpu", "ntasks-per-node", "ntasks-per-socket", "overcommit",
    "oversubscribe", "partition", "prefer", "profile", "qos", "reservation", "sockets-per-node", "spread-job",
    "switches", "threads-per-core", "time-min", "tres-per-task", "use-min-nodes", "wckey",
)  # fmt: skip
"""The batch system options that a job may set: `gpu`, which is a GPU type, and long options of sbatch(1).

The list lets a run on a laptop find a typo. It omits the options that Warrener needs for itself, such as `array`.
"""
_RESOURCE_BY_OPTION: Final = {
    "mem": "memory", "cpus-per-task": "cpus", "nodes": "nodes", "ntasks": "tasks", "tmp": "disk",
}  # fmt: skip
_BATCH_VALUE_PATTERN: Final = re.compile(r"[A-Za-z0-9_\[(][A-Za-z0-9_.,:+@=/&|*()\[\]-]{0,255}")
_BATCH_FLAGS: Final = ("contiguous", "exclusive", "overcommit", "oversubscribe", "spread-job", "use-min-nodes")


def validate_batch_option(name: str, value: str) -> None:
    """Raise `ValueError` unless `name` is a known batch system option and `value` is valid. A flag's value is empty."""
    if name == "time":
        raise ValueError("time is not an option; set the task's `timeout` instead")
    if name in _RESOURCE_BY_OPTION:
        raise ValueError(f"{name} is a resource; set `{_RESOURCE_BY_OPTION[name]}` in `resources` instead")
    if name not in BATCH_OPTIONS:
        advice = suggest_name(name, BATCH_OPTIONS) or "; pass it for the whole run with --batch-options"
        raise ValueError(f"there is no option '{format_name(name)}'{advice}")
    if not (_BATCH_VALUE_PATTERN.fullmatch(value) or (not value and name in _BATCH_FLAGS)):
        raise ValueError(f"{format_name(value)!r} is not a valid {name}: write one word, without quotes")


def parse_batch_options(value: Any, *, has_templates: bool = False) -> Any:
    """Validate a job's `target_options`, and convert numbers and flags to text. Other types are left for pydantic.

    With `has_templates`, only the name of an option is checked if its value has a template.
    """
    if not isinstance(value, dict):
        return value
    options = {
        name: "" if chosen is True else str(chosen) if isinstance(chosen, int) else chosen
        for name, chosen in value.items()
        if chosen is not False and chosen is not None
    }
    for name, chosen in options.items():
        if isinstance(chosen, str):
            validate_batch_option(name, "template" if has_templates and TEMPLATE_OPEN in chosen else chosen)
    return options


def _validate_batch_options(value: Any, info: ValidationInfo) -> Any:
    return parse_batch_options(value, has_templates=info.context == UNRENDERED_CONTEXT)


_BATCH_OPTIONS_SCHEMA = {
    "type": "object",
    "propertyNames": {"enum": list(BATCH_OPTIONS)},
    "additionalProperties": {
        "type": ["string", "integer", "boolean", "null"],
        "pattern": rf"^{_BATCH_VALUE_PATTERN.pattern}$|\{{\{{",
    },
}
BatchOptions = Annotated[
    dict[str, str], BeforeValidator(_validate_batch_options), WithJsonSchema(_BATCH_OPTIONS_SCHEMA)
]
"""A job's options for its batch system."""
