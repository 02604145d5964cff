"""Start services on this host, for `warrener up` and `warrener serve`."""
