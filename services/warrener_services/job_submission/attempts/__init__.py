"""Takes an attempt from its start on a target to its result."""
