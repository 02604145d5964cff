"""The autoscaler (`warrener serve autoscaler`), which starts and stops workers according to the task backlog.

* `cli` defines the CLI commands.
* `config` parses and validates the configuration file.
* `demand_tracker` derives each group's backlog and capacity from the schedulers' demand and the list of workers.
* `policy` computes how many workers a group should have, without I/O.
* `drivers` start and stop the workers.
* `service` runs the control loop, and ensures that only one autoscaler manages each group.
"""
