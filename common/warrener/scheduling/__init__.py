"""The rules of scheduling: pure functions of rows, numbers and moments.

No I/O, no clock, no asyncio.

ordering.py     the order of ready tasks: level, deadline, path, age; and the floor
shares.py       fair shares of a lane among owners or projects
profiles.py     the ready tasks that can stand in one line
upward_rank.py  the longest expected path from a task to the end of its run
credit.py       how many tasks a scheduler releases, in which bundles
limits.py       how much work may go on at a time under one name
joins.py        whether a task runs, by the ends of the tasks that it needs
maps.py         when the next items of a map begin, and how the map ends
behind.py       everything behind some tasks of a graph
retries.py      whether a failed task is tried again, and when
progress.py     how far an attempt is by its own words, and when it will probably end
alerts.py       the alerts that admins get
time/           when work starts: cron lines, calendars, changes of clocks, missed fires
placing/        which worker gets a task
fleet/          the members of a fleet: who is alive, who takes which part, who gets less work
"""
