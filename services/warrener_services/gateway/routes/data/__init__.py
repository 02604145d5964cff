"""The routes of data sets, events, the cache, circuits and subscriptions."""
