"""The tick, which is the scheduler's unit of work, and the objects that collect its changes and messages."""
