"""Commands about the programs of a host: up, serve, keys, settings, config, health."""
