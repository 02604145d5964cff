"""Generated scenarios that compare the scheduler with a reference interpreter.

`generator` draws workflows, `interpreter` computes what a fresh run of them gives, `cluster` runs them on the real
gateway, scheduler and dispatcher, `scenario` plays the workers and the operator, and `properties` checks what happens.
Decision record 051 explains the design.
"""
