"""The autoscaler (`warrener serve autoscaler`), which starts and stops workers according to the task backlog.

* `config` parses and validates the configuration file.
* `metrics` derives each pool's backlog and capacity from scheduler and worker messages.
* `policy` computes how many workers a pool should have, without I/O.
* `drivers` start and stop the workers.
* `service` runs the control loop, and ensures that only one autoscaler manages each pool.
"""
