"""The `data_staging` service: a worker that runs stage tasks, and checks file and URL sensors."""
