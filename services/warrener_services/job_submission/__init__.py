"""The `job_submission` service: a worker that runs jobs on its own host, on an SSH host or in a batch system."""
