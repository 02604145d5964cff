"""Checks for the target on which jobs run, such as an SSH host or a batch system.

* `checks` has the basic checks for `warrener admin doctor`, and the extended checks and the test job for
  `warrener admin targets check`.
* `probe` queries the target's host, which may be local or remote.
* `slurm` checks that Slurm responds, its limits, and the options that jobs may choose.
"""
