"""The asynchronous service around the engine: shard leases, the tick loop, message I/O and background jobs."""
