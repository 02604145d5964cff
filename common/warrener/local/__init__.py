"""Runs workflows from a terminal, a script or a notebook: starts the project's server, resumes, and shows progress.

`runner` is the entry point of `warrener run`, `python_runs` that of `my_workflow.run()`, and `executor_runs` that of
`warrener.Executor`. All of them get a server from `embedded`, and talk to it with the ordinary client.
"""
