"""The messages between a worker and the owners of its attempts.

claims.py      may I have this attempt?
leases.py       how long an attempt may go on without an answer; heartbeats ask for more
spooled.py     reports of claimed attempts, sent until their receipt comes
direct.py      reports of direct calls
log_sender.py  what attempts print, before their reports
lost_lanes.py  lanes whose queue was deleted
post.py        the broker, with its outages told once
"""
