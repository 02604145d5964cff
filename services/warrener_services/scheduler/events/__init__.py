"""The event processor, which handles data sets, events and waits.

All decisions are made sequentially, while holding the lock on the event journal
(`warrener_services.control_plane.events.journal`).

    scheduler tick ─▶ inbox ──┐            ┌─▶ consumers ─▶ runs, announcements, signals
                              ├─▶ journal ─┼─▶ waits ─────▶ wakeups ─▶ scheduler tick
    gateway ──────────────────┘            └─▶ subscriptions

The processor works in passes. Each pass is one transaction with a bounded amount of work, and writes its effects
together with its journal offset. No essential state is kept in memory, so any service may crash at any time.
"""
