"""Keeps the files of runs in object storage, so that workers need no shared file system. See decision 109.

base.py        the interface that a storage plug-in implements
run_state.py   which files a run has, as a pure function of its log
run_log.py     reading that log, and appending to it
blob_cache.py  a worker's copies of file contents
checkout.py    the private run directory of one attempt
runs.py        the entry point for workers and gateways
factory.py     opening it from the settings
"""
