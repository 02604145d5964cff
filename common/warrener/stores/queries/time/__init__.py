"""Queries over schedules and their fires."""
