"""Downloads the inputs of jobs, and tells whether they have changed."""
