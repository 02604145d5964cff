import os

INSTALLED_APPS = ["lab"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "portal.db"}}
TASKS = {
    "default": {"BACKEND": "warrener_plugins.django.backend.WarrenerBackend", "QUEUES": ["default", "mail", "idle"]}
}
SECRET_KEY = "only-for-tests"
TIME_ZONE = "Asia/Tokyo"
USE_TZ = os.environ.get("USE_TZ") != "false"
