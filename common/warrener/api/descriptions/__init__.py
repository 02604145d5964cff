"""Describes the API's responses in sentences, so that the CLI and the web UI use the same words."""
