"""Named points at which tests can crash the scheduler to check its recovery.

They lie between a commit and the broker's confirmation, and inside operations that span several ticks.
"""

from __future__ import annotations

from warrener.runtime.crash_points import crash_point, register_crash_points

__all__ = ["CRASH_POINTS", "crash_point"]

CRASH_POINTS = {
    "scheduler.taken": "the shards are ours under new epochs; nothing was read of them",
    "scheduler.loaded": "the book is read; nothing of the outbox was sent again",
    "scheduler.before-commit": "deliveries were taken, nothing is committed",
    "scheduler.after-commit": "a tick is committed; nothing of it was sent or settled",
    "scheduler.before-settle": "what was committed is being sent; the deliveries are not settled",
    "scheduler.after-settle": "the deliveries are settled; answers may not have been sent",
    "scheduler.leaving": "shards move; the last tick is settled, and the shards are still ours",
    "scheduler.accepted": "runs are committed, the reply to their submission is not sent",
    "scheduler.published": "a posted message is confirmed by the broker and still stands in the outbox",
    "scheduler.half-written": "a part of a new large run is committed, the last one is not",
    "scheduler.half-reopened": "a part of a large run that goes on is committed, the last one is not",
    "scheduler.intent-begun": "an intent takes more than one tick, and one of them is committed",
    "scheduler.wished": "a tick has committed an intent of its own, such as a halt, which is not carried out",
}
register_crash_points(CRASH_POINTS)
