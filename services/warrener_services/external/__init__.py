"""The service that launches, polls and cancels jobs in external systems."""
