"""Tools for the stack in docker-compose.yml: creating its secrets, managing its containers, and its chaos test."""
