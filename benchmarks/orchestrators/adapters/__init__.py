"""One module for each system. Its context manager starts the system in the working directory, and yields an adapter."""
