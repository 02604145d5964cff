"""The checks of wait conditions. Each updates the progress of its condition, and returns a `WaitConditionResult`."""
