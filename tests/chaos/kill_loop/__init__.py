"""The kill loop: the services of an installation are killed repeatedly under load. Every run must finish once."""
