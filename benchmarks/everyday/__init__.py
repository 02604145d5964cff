"""The commands that users run every day, on Warrener and on its alternatives: file pipelines and `@task` workflows.

Each row is one whole command in a project directory. `workflows` writes the work in each system's language, `groups`
edits the project between commands and knows the correct results, and `project` times a command. `command` runs the
rounds, and `results` formats them.
"""
