"""Validate and store submissions of runs, on behalf of `warrener_services.gateway.runs.submission_admission`.

* `validation` converts a request body into database rows.
* `writer` commits submissions in shared transactions, and limits the backlog of accepted runs.
"""
