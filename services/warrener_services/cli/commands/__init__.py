"""The commands for data sets, events, the cache, circuits and subscriptions."""
