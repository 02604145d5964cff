"""Private servers for tests and scripts.

Each server has its own directory, listens on free ports of 127.0.0.1, and is stopped by its process ID.
"""
