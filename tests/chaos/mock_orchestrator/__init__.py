"""A mock of a science gateway's orchestrator: a client that uses only AMQP and accounts for all of its runs."""
