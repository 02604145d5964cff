"""Accept submissions of runs.

* `validation` converts a request body into database rows.
* `admission` decides where validation runs, and enforces policies and quotas.
* `writer` commits submissions in shared transactions, and limits the backlog of accepted runs.
"""
