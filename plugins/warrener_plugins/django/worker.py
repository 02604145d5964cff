"""The workers of a Django site, for `warrener serve django` and `warrener up --django`.

Importing this module sets up the site that `DJANGO_SETTINGS_MODULE` names. It also works without `django.tasks`.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.util import find_spec

import django
from django.conf import settings
from django.utils.module_loading import autodiscover_modules

from warrener.core.errors import InvalidSettingsError
from warrener.sdk.django_sites import SETTINGS_VARIABLE, can_import_settings
from warrener_plugins.django.site import get_settings_package, is_in_site


def list_site_functions() -> list[object]:
    """Return the variables of the site's modules, and a function for each queue. The worker selects its functions."""
    modules = [module for name, module in [*sys.modules.items()] if module is not None and is_in_site(name)]
    return [*_QUEUE_FUNCTIONS, *(value for module in modules for value in [*vars(module).values()])]


def _list_queue_functions() -> list[object]:
    if not find_spec("django.tasks"):
        return []
    from django.tasks import task_backends

    from warrener_plugins.django.backend import WarrenerBackend
    from warrener_plugins.django.runner import create_queue_function

    backends = [backend for backend in task_backends.all() if isinstance(backend, WarrenerBackend)]
    return [create_queue_function(queue) for queue in sorted({one for backend in backends for one in backend.queues})]


def _import_site() -> None:
    """Import what may define tasks. A mistake in these modules then stops the worker, instead of failing each call."""
    name = os.environ.get(SETTINGS_VARIABLE, "")
    if not can_import_settings():
        problem = f"names {name}, which is not here" if name else "is not set"
        raise InvalidSettingsError(
            f"{SETTINGS_VARIABLE} {problem}; set it as manage.py does, for example to portal.settings, and run this "
            "command in the directory of manage.py"
        )
    django.setup()
    autodiscover_modules("tasks")
    package = import_module(get_settings_package())
    if hasattr(package, "__path__") and find_spec(f"{package.__name__}.tasks"):
        import_module(f"{package.__name__}.tasks")
    if urls := getattr(settings, "ROOT_URLCONF", ""):  # The views import the tasks that they call.
        import_module(urls)


_import_site()
_QUEUE_FUNCTIONS = _list_queue_functions()
