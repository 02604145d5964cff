"""The code that the gateway, the scheduler and the alerts share, with the database that only they may use."""
