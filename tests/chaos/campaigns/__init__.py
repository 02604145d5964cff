"""The chaos campaigns, grouped by the part of the fleet that they break."""
