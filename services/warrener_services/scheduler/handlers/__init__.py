"""The acts of a scheduler within a tick: a module for each."""
