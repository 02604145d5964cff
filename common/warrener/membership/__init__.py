"""Cluster membership for fast failure detection: the interface and its Serf and static implementations."""
