"""Files on SSH hosts."""
