"""Settings that can be changed while services are running.

Values from the installation-wide configuration override each service's local settings. All services in one process
share these overrides.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from functools import lru_cache
from typing import TypeVar

from warrener.config.base import CommonSettings

DYNAMIC_SETTINGS = frozenset(
    {
        "log", "backlog", "max_workers", "dispatch_timeout", "alert_window", "alert_backlog", "alert_stuck",
        "run_retention", "dead_letter_retention", "run_dir_retention", "log_retention",
        "load_throttle", "load_low", "load_high", "free_memory_low", "free_memory_critical", "site_lost_after",
    }
)  # fmt: skip
"""The names of the settings that can be changed at run time."""

S = TypeVar("S", bound=CommonSettings)

_overrides: dict[str, str] = {}


def get_retentions(settings: CommonSettings) -> dict[str, timedelta]:
    """Return the settings that say how long data are kept, with `timedelta.max` for those without an end."""
    names = (name for name in type(settings).model_fields if name.endswith("_retention"))
    return {name: getattr(settings, name) or timedelta.max for name in names}


def set_overrides(values: Mapping[str, str]) -> bool:
    """Replace this process's run-time overrides of settings with these values, and return whether any changed."""
    overrides = {name: value for name, value in values.items() if name in DYNAMIC_SETTINGS}
    if overrides == _overrides:
        return False
    _overrides.clear()
    _overrides.update(overrides)
    return True


def get_effective_settings(settings: S) -> S:
    """Return the settings with the current overrides applied. Do not keep the result, because overrides can change."""
    return apply_overrides(settings, _overrides)


def apply_overrides(settings: S, values: Mapping[str, str]) -> S:
    """Return the settings with the given values applied.

    Raises:
        ValidationError: If a value is invalid.
    """
    return _apply_overrides_cached(settings, tuple(sorted(values.items()))) if values else settings


@lru_cache(maxsize=16)
def _apply_overrides_cached(settings: S, overrides: tuple[tuple[str, str], ...]) -> S:
    applicable = {name: value for name, value in overrides if name in type(settings).model_fields}
    return type(settings).model_validate({**vars(settings), **applicable})
