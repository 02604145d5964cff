"""The program `frameworks`."""
