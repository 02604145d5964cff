"""What a trigger or an event source can do with an event."""

from enum import StrEnum


class EventDeliveryOutcome(StrEnum):
    """The result of delivering a journal entry to a consumer."""

    TAKEN = "accepted"
    """The consumer has acted on the event, for example by starting a run."""
    HELD = "held"
    """The event waits, for example for the announcements of other data sets."""
    FILTERED = "filtered"
    DUPLICATE = "duplicate"
    DROPPED = "dropped"
    """A user has discarded the dead letter."""
    SUPERSEDED = "superseded"
    """A later event has replaced this one while it was held."""
    INCOMPLETE = "incomplete"
    """Too few of the other data sets were announced before `wait` expired."""
    DEAD = "dead"
    """Processing has failed, and the event is a dead letter."""
    REPLAYED = "replayed"
    """The dead letter waits to be processed again."""
