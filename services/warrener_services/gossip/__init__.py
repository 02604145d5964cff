"""The gossip service, which monitors cluster membership and hosts `warrener_services.alerts`.

It forwards Serf membership changes to the broker, so that other services do not need their own Serf agent.
"""
