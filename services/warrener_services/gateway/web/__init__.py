"""The web UI: server-rendered pages that show what the REST API returns.

The gateway imports this package when it receives the first request for a page.
"""
