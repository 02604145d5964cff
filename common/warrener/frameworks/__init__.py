"""The ready-made adapters: for frameworks with a command line, and for jobs by HTTP."""
