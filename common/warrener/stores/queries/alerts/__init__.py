"""The queries of `warrener.store.alerts`: episodes, their letters, and the delays that raise alerts."""
