"""The settings of the site. `BENCH_SITE_DATABASE` is the URL of its database."""

import os
from urllib.parse import urlsplit

_url = urlsplit(os.environ["BENCH_SITE_DATABASE"])

INSTALLED_APPS = ["benchmarks.queues.django_site"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": _url.hostname,
        "PORT": _url.port,
        "USER": _url.username,
        "PASSWORD": _url.password,
        "NAME": _url.path.removeprefix("/"),
        "CONN_MAX_AGE": None,  # Otherwise, both systems would spend most of their time on connecting.
    }
}
TASKS = {"default": {"BACKEND": "warrener_plugins.django.backend.WarrenerBackend", "QUEUES": ["default"]}}
