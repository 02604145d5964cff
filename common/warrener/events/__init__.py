"""The dispatcher: data sets, events, waits and the cache, decided one after the other under the lock of the journal.

    tick ─▶ memos ──┐            ┌─▶ consumers ─▶ runs, announcements, signals
                    ├─▶ journal ─┼─▶ waits ─────▶ wakeups ─▶ tick
    gateway ────────┘            └─▶ subscriptions

Each step is one transaction with a bounded amount of work, which writes its effects together with its offset. Nothing
that matters is kept in memory, so any program may die at any moment.
"""
