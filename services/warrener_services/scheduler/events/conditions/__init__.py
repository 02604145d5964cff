"""The types of wait conditions. Each type has a function that checks a condition and returns a `ConditionResult`."""
