"""The files that a job with `script` gets. They run on its host, where Warrener need not be installed."""
