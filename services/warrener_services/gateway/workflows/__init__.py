"""Deploys workflows, and starts their runs."""
