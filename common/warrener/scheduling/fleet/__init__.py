"""The rules about the members of a fleet: who is alive, who takes which part, and who gets less work."""
