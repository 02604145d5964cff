"""The words for data and events: `awaits`, `produces`, `cache`, `defer`, triggers and sources."""
