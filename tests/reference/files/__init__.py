"""Generated projects with real files and commands, whose published results are compared with those of plain bash.

The checks use only the `warrener` command, workflow files and `results/`. `generator` draws a project and its edits,
`plain` computes the expected results, `installation` provides the servers, and `scenario` applies faults and compares.
"""
