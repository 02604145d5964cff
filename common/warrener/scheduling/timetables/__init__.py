"""When work starts.

days.py       sets of days, for cron lines and calendars
cron.py       the days and minutes of a cron line, and the mistakes in one
rhythms.py    the instants of `cron`, `every` and `at`, through changes of clocks
timetable.py  the logical times of a schedule
schedule.py   when a fire is due, and whether a late one still runs
deadlines.py  deadlines by a wall time, and those that will probably be missed
"""
