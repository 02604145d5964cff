"""Consumers: triggers and sources take the entries of their topics, each once and in order.

    entry ─▶ filter ─▶ double? ─▶ drop_above ─▶ quorum ─▶ batch, debounce, latest ─▶ throttle ─▶ run, announce, signal

Gatherings open and close by the times of the entries, so a consumer that was paused makes the same batches.
"""
