"""The memory of a scheduler between ticks. Nothing here knows a tick."""
