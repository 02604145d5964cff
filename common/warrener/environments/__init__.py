"""Python environments for jobs: the builder interface, the venv builder, and the locking and cleanup they share."""
