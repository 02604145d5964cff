"""Cluster membership for fast failure detection and service discovery, with Serf and static implementations."""
