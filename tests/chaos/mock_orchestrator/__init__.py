"""Private installations for the mock orchestrator in `scripts/orchestrator`."""
