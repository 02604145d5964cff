"""The course of a run: which tasks follow, in which way, and what a person changes of it."""
