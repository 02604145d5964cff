"""Derives what the control plane needs to know about a run from its rows."""
