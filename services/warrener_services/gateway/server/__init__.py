"""Accepts the gateway's connections."""
