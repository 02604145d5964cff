"""The workers of a Django project, one for each queue: `warrener up --app warrener_plugins.django.worker`.

Importing this module sets up the project that `DJANGO_SETTINGS_MODULE` names.
"""

from __future__ import annotations

import django
from django.core.exceptions import ImproperlyConfigured
from django.tasks import task_backends
from django.utils.module_loading import autodiscover_modules

from warrener_plugins.django.backend import WarrenerBackend
from warrener_plugins.django.runner import create_queue_function


def _list_queues() -> list[str]:
    backends = [backend for backend in task_backends.all() if isinstance(backend, WarrenerBackend)]
    if not backends:
        raise ImproperlyConfigured(
            f"no entry of the setting TASKS has the BACKEND {WarrenerBackend.__module__}.WarrenerBackend; add one"
        )
    return sorted({queue for backend in backends for queue in backend.queues})


django.setup()
autodiscover_modules("tasks")  # A mistake in these modules then stops the worker, instead of failing each Task.
# `--app` looks for functions among the variables of a module.
globals().update({f"queue_{queue}": create_queue_function(queue) for queue in _list_queues()})
