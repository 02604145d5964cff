"""Membership based on Serf: the agent supervisor, the RPC client, service discovery and live configuration."""
