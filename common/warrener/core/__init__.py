"""Basic types and helpers used throughout Warrener: IDs, errors, state machines, clocks and input validation."""
