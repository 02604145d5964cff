"""The result cache: its keys, and the one function that decides whether a result is reused."""
