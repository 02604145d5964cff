"""Summaries of a run whose size does not depend on the size of the run: its graph, timeline and resource use."""
