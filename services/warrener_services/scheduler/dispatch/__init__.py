"""Placing: which ready task goes to which worker, and when."""
