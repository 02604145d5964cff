"""Named points at which tests can crash the scheduler to check its recovery.

They lie between a commit and the broker's confirmation, and inside operations that span several ticks.
"""

from __future__ import annotations

from warrener.runtime.crash_points import crash_point, register_crash_points

__all__ = ["CRASH_POINTS", "crash_point"]

CRASH_POINTS = {
    "scheduler.shards-acquired": "the shards are acquired under new epochs; none of their state is loaded",
    "scheduler.loaded": "the scheduler state is loaded; no outbox message has been resent",
    "scheduler.before-commit": "messages are received; nothing is committed",
    "scheduler.after-commit": "a tick is committed; none of its messages has been sent or acknowledged",
    "scheduler.before-ack": "the committed messages are being sent; the received messages are not acknowledged",
    "scheduler.after-ack": "the received messages are acknowledged; replies may not have been sent",
    "scheduler.releasing-shards": "shards are being rebalanced; the last tick is complete, "
    "and the shards are not released yet",
    "scheduler.accepted": "runs are committed; the reply to their submission is not sent",
    "scheduler.published": "the broker has confirmed a message that is still in the outbox",
    "scheduler.half-written": "some chunks of a new large run are committed, but not the last one",
    "scheduler.command-started": "a run command takes several ticks, and one of them is committed",
    "scheduler.command-forwarded": "a tick has committed its own run command, such as a halt, "
    "which is not executed yet",
}
register_crash_points(CRASH_POINTS)
