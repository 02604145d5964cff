"""The service that launches, polls and cancels jobs in external systems, and the `http` and `command` adapters."""
