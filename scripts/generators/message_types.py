"""A registry of all message types that are sent through the broker, used to generate their documentation.

Gossip messages are defined elsewhere.
"""

from warrener.messages import (
    control,
    dispatches,
    events,
    heartbeats,
    reports,
    restarts,
    run_files,
    sensors,
    submissions,
)
from warrener.messages.base import MessageBody

MESSAGE_TYPES: dict[str, type[MessageBody]] = {
    body.KIND: body
    for module in (events, dispatches, heartbeats, control, reports, restarts, run_files, sensors, submissions)
    for body in vars(module).values()
    if isinstance(body, type) and issubclass(body, MessageBody) and body is not MessageBody
}
