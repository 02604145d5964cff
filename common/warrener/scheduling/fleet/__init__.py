"""Rules for a fleet of schedulers and workers: shard assignment and host quarantine."""
