"""A backend for Django's Tasks API (`django.tasks`). It needs the extra `django`.

A Django queue is the name of a worker. Each enqueued Task is a call of one function of that worker, `run_django_task`,
and the ID of the call is the ID of its result. Nothing is stored in Django's database.

backend.py    `WarrenerBackend`, which enqueues Tasks and reads their results
messages.py   what a call carries to the worker, and how a process finds the Task that it names
attempts.py   the workers and the start times of a result
runner.py     runs one Task in a worker
worker.py     the module for `--app`, which sets up Django
"""
