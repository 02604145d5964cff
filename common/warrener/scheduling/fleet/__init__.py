"""Rules for a fleet of schedulers and workers: shard assignment, failover, host quarantine and slot shifting."""
