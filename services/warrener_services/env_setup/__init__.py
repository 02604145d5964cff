"""The `env_setup` service: a worker that builds Python environments for jobs."""
