"""Queries over the rows of the dispatcher."""
