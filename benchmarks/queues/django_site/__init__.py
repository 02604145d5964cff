"""The Django site of `scripts/bench django`. It runs in Warrener's environment, and in that of the other queues.

settings.py      the settings of both systems
models.py        the table that the tasks read
tasks.py         the task with Warrener's decorator and with Django's
celery_tasks.py  the same task for Celery
driver.py        the web processes, which send the calls and check their results
"""
