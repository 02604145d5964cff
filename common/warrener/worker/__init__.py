"""The worker runtime, which receives dispatches from schedulers, runs them and reports the results.

service.py            assembles and runs one worker
startup.py            creates a worker from the settings
instance_context.py   the identity and dependencies that the components of a worker share
dispatch_consumer.py  receives and verifies dispatches
slots.py              slots, and the dispatches that wait for one
attempt_manager.py    the lifecycle of attempts, with attempt_runner.py, models.py and results.py
executor.py           the interface that does the actual work for one kind of task
control_messages.py   handles messages that are broadcast to all workers
standby_takeover.py   chooses the active one of several workers with the same name
protocol/             claims, leases, heartbeats, logs and reports sent to schedulers
persistence/          state that is kept on disk across restarts
host/                 the host's attributes, load and cleanup
functions/            `Worker`, which runs users' Python functions
"""
