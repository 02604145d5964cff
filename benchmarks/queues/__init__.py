"""Compare Warrener with other task queues by running the same no-op tasks on the same RabbitMQ node, in turns.

`command` is the entry point, `compared_systems` defines the systems and their settings, `rounds` runs them, and
`results` formats the results. The other modules run in the compared systems' virtual environment, which does
not include Warrener: `driver` submits and measures, `counters` counts finished tasks, and each `*_app` module defines
one library's task and submitter.
"""
