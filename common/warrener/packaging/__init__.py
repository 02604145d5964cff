"""Turns the user's Python code and files into a workflow definition, and into the uploads that its jobs need."""
