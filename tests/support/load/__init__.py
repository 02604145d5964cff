"""The load of the proving programs: runs of several kinds, and the ways by which they reach a deployment."""
