"""What runs in the process of a workflow function."""
