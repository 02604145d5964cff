"""Decides which modules belong to a Django site. A worker serves the functions of no others."""

from __future__ import annotations

from django.apps import apps
from django.conf import settings


def get_settings_package() -> str:
    """Return the name of the top-level package of the settings."""
    package: str = (settings.SETTINGS_MODULE or "").partition(".")[0]
    return package


def is_in_site(module: str) -> bool:
    """Return whether a module is in an installed app, or in the package of the settings."""
    parts = module.split(".")
    if "__main__" in parts:
        return False
    return parts[0] == get_settings_package() or apps.get_containing_app_config(module) is not None
