"""Alerting: deduplicate alerts into incidents, group incidents into notifications, and send the notifications.

* `processor` runs the pipeline, in the process of the gossip service.
* `health_alerts` raises alerts for members that fail, leave or flap, and for outages of the broker, database or Serf.
* `delay_alerts` raises alerts for missed and endangered deadlines, stuck runs and large backlogs.
* `routing` decides who is notified of which alerts, and applies quiet hours.
* `run_reports` describes the run that an alert concerns, and finds the recipients in its workflow's `notify`.
* `grouping` deduplicates alerts and groups them into notifications.
* `rendering` formats a notification as an email or a webhook payload.
* `sender` claims notifications and retries them until they are delivered.
* `channels` and `smtp` deliver them to webhooks and email servers.
"""
