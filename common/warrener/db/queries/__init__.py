"""The queries of the contract as SQL, by subject; each file answers for the one of its name in `warrener.db.base`."""
