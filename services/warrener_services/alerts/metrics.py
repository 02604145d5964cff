"""The Prometheus metrics of notifications."""

from warrener.runtime.metrics import Metric

NOTIFICATIONS = Metric(
    "warrener_notification_sends_total",
    "counter",
    "Tries to send a notification by `email` or `webhook`. "
    "The result is `sent`, `skipped` (already resolved), `retry` (no server accepted it), `unconfirmed` or `rejected`.",
    ("channel", "result"),
)
