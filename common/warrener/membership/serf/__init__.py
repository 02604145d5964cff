"""Membership based on Serf: the agent supervisor, the RPC client and the live configuration."""
