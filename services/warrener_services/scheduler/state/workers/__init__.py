"""The workers and hosts that a scheduler knows: how much each may get, and whom it trusts with how much."""
