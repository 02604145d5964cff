"""The Kubernetes target, which runs each attempt as a Job."""
