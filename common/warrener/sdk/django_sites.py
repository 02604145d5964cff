"""What Warrener does for code that belongs to a Django site. Django itself is imported only for such code."""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from warrener.sdk.encoding import SerializationError
from warrener.sdk.introspection.user_modules import is_user_module

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"


def set_up_django() -> None:
    """Set up the site that the environment names, if it can be imported here, so that modules can import its models."""
    if not is_django_ready() and can_import_settings() and find_spec("django"):
        import_module("django").setup()


def can_import_settings() -> bool:
    """Return whether the environment names a module of settings that exists here."""
    name = os.environ.get(SETTINGS_VARIABLE, "")
    parts = name.split(".")
    return all(map(str.isidentifier, parts)) and all(find_spec(".".join(parts[: n + 1])) for n in range(len(parts)))


def check_connections_before_use() -> None:
    """Make Django test a kept connection, so that no call fails because the database has restarted before it."""
    if is_django_ready():
        for database in import_module("django.conf").settings.DATABASES.values():
            database["CONN_HEALTH_CHECKS"] = True


def close_all_connections() -> None:
    """Close the connections and the pools that the imports have opened, so that forked processes do not share them."""
    for connection in import_module("django.db").connections.all(initialized_only=True):
        connection.close()
        if hasattr(connection, "close_pool"):
            connection.close_pool()
    for cache in import_module("django.core.cache").caches.all(initialized_only=True):
        cache.close()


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


def to_plain_values(value: Any) -> Any:
    """Return arguments in which Django's rendered and translated texts are plain ones, which need no pickle.

    Raises:
        SerializationError: If they have a model instance or a query set.
    """
    if not is_django_ready():
        return value
    models = import_module("django.db.models")
    texts = import_module("django.utils.safestring").SafeString, import_module("django.utils.functional").Promise

    def convert(item: Any) -> Any:
        if type(item) in (list, tuple, set):
            return type(item)(map(convert, item))
        if type(item) is dict:
            return {key: convert(one) for key, one in item.items()}
        if isinstance(item, (models.Model, models.QuerySet)):
            raise SerializationError(
                f"an argument is of Django's type {item.__class__.__name__}, and would be out of date when the task "
                "runs; pass a primary key instead"
            )
        return str.__str__(str(item)) if isinstance(item, texts) else item

    return convert(value)


def list_site_modules() -> list[str]:
    """Return the user's modules that Django has imported by their names: the settings, and those of the apps."""
    if not is_django_ready():
        return []
    settings = import_module("django.conf").settings.SETTINGS_MODULE
    apps = import_module("django.apps").apps
    names = (name for name in [*sys.modules] if name == settings or apps.get_containing_app_config(name))
    return [name for name in names if is_user_module(sys.modules[name])]
