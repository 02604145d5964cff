"""The routes of the REST API, with one router per resource.

The docstring of each route is published as its description in the OpenAPI document.
"""
