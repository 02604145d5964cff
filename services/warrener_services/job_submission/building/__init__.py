"""Builds the command and the environment of a job."""
