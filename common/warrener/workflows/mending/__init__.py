"""A run that people mend: its revisions, the forms of its tasks, and its rescue file."""
