"""The chaos test of the stack in docker-compose.yml."""
