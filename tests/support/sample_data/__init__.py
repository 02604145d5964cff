"""Sample data for the tests, screenshots and benchmarks of the web UI.

- `server.py` starts and stops a process that serves the sample data. Start reading there.
- `__main__.py` is that process: a fleet with several hosts, on the in-process broker and SQLite.
- `realistic.py` and `hostile.py` create their data by running the workflows in `workflows/` on that fleet.
- `functions.py` and `programs.sh` stand in for the scientific software that these workflows call.
- `backdating.py` spreads the runs over the past week.
- `enormous.py` writes large runs and long histories directly to a database.
"""
