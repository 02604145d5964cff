"""Runs all services in one process. `warrener up` and the embedded server do this, with SQLite and a memory broker.

main.py            the two entry points
state_lock.py      takes over the state directory
services.py        runs the services while clients need them
pending_work.py    finds the work that keeps a server from becoming idle
alerts.py          has alerts sent
plugin_workers.py  the workers that plug-ins add
banner.py          the startup banner
console.py         prints lines for the user
"""
