"""What a trigger or an event source can do with an event."""

from enum import StrEnum


class EventDeliveryOutcome(StrEnum):
    """The result of delivering a journal entry to a consumer."""

    TAKEN = "accepted"
    HELD = "held"
    FILTERED = "filtered"
    DUPLICATE = "duplicate"
    DROPPED = "dropped"
    SUPERSEDED = "superseded"
    INCOMPLETE = "incomplete"
    DEAD = "dead"
    REPLAYED = "replayed"
