"""The views of the gateway: rows of the store, and workers, members and pools by their own words.

found.py          runs and tasks, found by their ids and names
results.py        what came of many runs of one task
explanations.py   why a task stands where it stands; pure
course.py         the same for tasks that the course of their run holds up
wording.py        lists and moments in these sentences
watchers.py       long polls
roll.py           the workers that heartbeats and gossip tell of
worker_states.py  workers, with their drains and penalties
pools.py          the pools of elastic programs
"""
