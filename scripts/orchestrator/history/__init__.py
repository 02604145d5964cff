"""The history of a chaos campaign: a log that all participants append to, and the checker that evaluates it."""
