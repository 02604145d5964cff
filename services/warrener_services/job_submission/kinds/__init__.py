"""What differs between the jobs that run a command, a script or a function."""
