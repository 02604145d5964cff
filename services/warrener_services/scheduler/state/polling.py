"""How often a scheduler polls the database when nothing wakes it earlier.

A scheduler is *busy* for a moment after it has changed a task or run, or after another service has announced a write.
Its periodic checks then run every second, because they may have to follow up on that change. Otherwise it is *idle*,
even if jobs are running or tasks are waiting. It then sleeps until a message arrives or a timer is due, and polls only
in case a wakeup was lost.
"""

from __future__ import annotations

from datetime import timedelta

POLL_INTERVAL = timedelta(seconds=1)
"""The time between two polls of a busy scheduler."""
IDLE_POLL_INTERVAL = timedelta(seconds=10)
"""The longest time between two polls of an idle scheduler."""
BUSY_PERIOD = 2 * POLL_INTERVAL
"""How long a change keeps a scheduler busy. Each check that runs at most once a second runs again within this time."""
