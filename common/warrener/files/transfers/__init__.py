"""The plug-in interface for file transfers, and the building blocks that transfers share."""
