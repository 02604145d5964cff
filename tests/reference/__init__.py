"""Generated scenarios that compare the scheduler with a reference interpreter.

`generator` generates workflows, `interpreter` computes the results of a fresh run, `cluster` runs them on the real
gateway, scheduler and event processor, `scenario` plays the workers and the operator, and `properties` checks what
happens. `docs/decisions/testing.md` explains the design.
"""
