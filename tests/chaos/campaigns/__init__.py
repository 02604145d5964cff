"""The campaigns, by the part of a fleet that they break."""
