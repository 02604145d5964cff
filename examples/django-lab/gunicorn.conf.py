from typing import Any

wsgi_app = "django.core.wsgi:get_wsgi_application()"
workers = 2
timeout = 90  # Longer than a request waits for a report.


def when_ready(server: Any) -> None:
    print(f"The lab is at {server.LISTENERS[0]}", flush=True)
