"""What Warrener does for code that belongs to a Django site. Django itself is imported only for such code."""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.util import find_spec

from warrener.sdk.introspection.user_modules import is_user_module

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"


def set_up_django() -> None:
    """Set up the site that the environment names, if it can be imported here, so that modules can import its models."""
    package = os.environ.get(SETTINGS_VARIABLE, "").partition(".")[0]
    if package and not is_django_ready() and find_spec(package) and find_spec("django"):
        import_module("django").setup()


def is_django_ready() -> bool:
    """Return whether this process has set up a Django site."""
    module = sys.modules.get("django.apps")
    return module is not None and bool(module.apps.ready)


def close_old_connections() -> None:
    """Do what Django does around a request, so that a broken or an expired connection is not used again."""
    db = import_module("django.db")
    db.reset_queries()
    db.close_old_connections()


async def close_old_async_connections() -> None:
    """Do the same for the thread in which Django makes the queries of coroutines."""
    await import_module("asgiref.sync").sync_to_async(close_old_connections)()


def list_site_modules() -> list[str]:
    """Return the user's modules that Django has imported by their names: the settings, and those of the apps."""
    if not is_django_ready():
        return []
    settings = import_module("django.conf").settings.SETTINGS_MODULE
    apps = import_module("django.apps").apps
    names = (name for name in [*sys.modules] if name == settings or apps.get_containing_app_config(name))
    return [name for name in names if is_user_module(sys.modules[name])]
