"""The state that a worker keeps on disk, so that it survives a restart.

spool.py             stores unacknowledged reports, instance tokens and the slot limit
record_file.py       the append-only file that holds them
running_attempts.py  records which attempts were running when the process died
restart_history.py   tracks earlier worker instances, and prevents two from running at the same time
"""
