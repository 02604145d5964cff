"""SQL implementations of the query interfaces, which are defined and documented in `warrener.db.rows`."""
