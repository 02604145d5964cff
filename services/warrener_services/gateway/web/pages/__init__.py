"""The pages of the web UI, with one router per page.

Pages have only GET routes, and read their data through the functions of the REST API.
"""
