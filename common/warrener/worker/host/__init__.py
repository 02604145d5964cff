"""The worker's relation to its host: the host's attributes and load, and cleanup of the site.

attributes.py      detects cores, memory, software and labels
load_throttle.py   samples load and memory, and computes how many slots to leave empty
slot_limiter.py    combines that with the limit set by a scheduler
tag_publisher.py   publishes the worker's state through gossip
drain_signal.py    drains the worker on SIGUSR1
site_inventory.py  tracks what the site holds
"""
