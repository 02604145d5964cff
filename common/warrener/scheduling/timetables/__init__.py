"""Time calculations for schedules.

- `cron.py`: parsing and validating cron expressions, and sets of days.
- `schedule.py`: recurrences (`cron`, `every`, `at`), the logical times of a schedule, and misfire handling.
- `relative_windows.py`: relative time windows, such as `TODAY-6..TODAY`.
"""
