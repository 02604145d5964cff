"""The event journal, and the operations on it that the gateway and the scheduler's event processor share.

These are data set announcements, circuit breakers, and the links between deployed workflows.
"""
