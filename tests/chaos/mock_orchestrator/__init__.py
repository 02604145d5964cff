"""A mock of a gateway's orchestrator: a client that speaks AMQP only, and accounts for its runs."""
