"""The targets file: how it is read, what it describes, and whether a job fits it."""
