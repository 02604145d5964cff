"""The agent service, which supervises one Serf agent for all services on a host."""
