"""The `job_submission` service: a worker that runs jobs on a target, such as its own host or a Slurm cluster."""
