"""The Django mode of the worker, and a backend for Django's Tasks API (`django.tasks`). It needs the extra `django`.

A Django queue is the name of a worker. Each enqueued Task is a call of one function of that worker, `run_django_task`,
under the Task's own name. The ID of the call is the ID of its result. Nothing is stored in Django's database.

worker.py     the module behind `warrener serve django`, which finds the site's tasks and workflows
backend.py    `WarrenerBackend`, which enqueues Tasks and reads their results
tasks.py      the class of Tasks that have retries and limits
messages.py   what a call carries to the worker, and how a process finds the Task that it names
arguments.py  the arguments in that message
attempts.py   the workers and the start times of a result
runner.py     runs one Task in a worker
site.py       which modules belong to the site
"""
