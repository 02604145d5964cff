"""SSH support for data staging and for remote jobs."""
