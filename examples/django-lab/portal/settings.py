"""The site's settings. Warrener needs none here. The site has no logins or sessions, and therefore no `SECRET_KEY`."""

import os
from pathlib import Path

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
INSTALLED_APPS = ["lab"]
ROOT_URLCONF = "portal.urls"

if host := os.environ.get("LAB_DATABASE_HOST"):
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "HOST": host, "NAME": "lab", "USER": "lab"}}
else:
    path = Path(__file__).parents[1] / "lab.sqlite3"
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": str(path)}}
