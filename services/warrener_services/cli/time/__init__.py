"""The commands for workflows that the clock starts."""
