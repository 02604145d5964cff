"""The deterministic simulation: the real scheduler and worker, in virtual time and under seeded faults.

The modules are:

    simulator.py   Runs one seed: creates the services, injects faults, and checks the final state.
    loop.py        The event loop. It has a seeded order, and can freeze or kill a process between any two awaits.
    broker.py      The in-process broker, with network faults and broker crashes.
    store.py       The in-memory store, whose transactions can fail before, during or after the commit.
    faults.py      The probability of each fault.
    attacker.py    An attacker who can write to the broker but has no keys.
    corruption.py  Database rows that a bug might have corrupted.
    executors.py   The simulated task executors and job runners, and a log of what ran where and when.
    client.py      The client that submits, cancels and reruns runs.
    workflows.py   The random workflows.
    schedules.py   A scheduled workflow, and its checks.
    events/        Data sets, events, waits and the result cache, and their checks.
    invariants.py  The conditions that must hold after every commit and at the end.
    semantics.py   The checks that runs follow their definitions and the operator's commands.
    snapshots.py   Runs and tasks as the checks read them from the database.
    mutations.py   Deliberate bugs, which show that the checks can detect faults.
    trace.py       The log of one simulation.
    __main__.py    The command `scripts/simulate`.
"""
