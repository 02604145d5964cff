"""The `env_setup` service: a worker that builds software environments for jobs."""
