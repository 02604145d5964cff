"""The gateway service: the HTTP server through which users reach the control plane.

`routes/` has the REST API, `web/` has the web UI, and `permissions.py` gives the role that each route or page requires.
"""
