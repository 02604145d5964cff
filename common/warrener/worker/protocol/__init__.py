"""The worker's side of the protocol with the schedulers that lead the shards of its attempts.

claims.py      requests permission to run attempts
leases.py      tracks how long attempts may keep running, and stops them when their leases expire
heartbeats.py  sends the heartbeats that extend leases
reports.py     sends the results of claimed attempts and of direct calls
log_sender.py  sends the logs of attempts, ahead of their reports
"""
