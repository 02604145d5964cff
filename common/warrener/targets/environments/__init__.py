"""Software environments for jobs: the plug-in interface for builders, and the life cycle of their directories."""
