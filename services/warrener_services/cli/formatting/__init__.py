"""Terminal output for runs, tasks, logs and schedules."""
