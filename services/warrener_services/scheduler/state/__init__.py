"""The in-memory state that a scheduler keeps between ticks. No module in this package depends on `Tick`."""
