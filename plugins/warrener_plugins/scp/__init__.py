"""Transfers that run shell scripts on SSH hosts: `scp:` URLs, and direct copies from one host to another."""
