"""Captures the state of the process that makes a call, which its task then starts with."""
