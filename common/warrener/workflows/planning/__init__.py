"""Turns workflow specs into validated definitions, and definitions into the plans of runs.

definition.py               `WorkflowDefinition`, a workflow that has passed validation
graph.py                    the dependency graph: edges, cycles, and joins that would always be skipped
item_rules.py               finds the item variables of each task, and the tasks that they come from
item_builder.py             builds the items of a task, each with the upstream items that it reads
item_paths.py               renders the paths of items, and finds the items that write a path
tables.py                   joins the tables of a map, and splits its lists into lines
matrix.py                   turns a matrix into a table
item_tables.py              builds the table of a map from its sheets and its matrix
item_names.py               says which values can name an item
value_checks.py             finds values of items that would silently give a wrong result
row_names.py                chooses those values for the rows of a table
unquoted_values.py          finds the values that need no quotes in a script
rendered_files.py           checks the files that a job renders from `templates`
file_dependencies.py        the dependencies that follow from inputs and outputs
companions.py               finds the outputs that lie beside the inputs of other jobs, such as indexes
path_patterns.py            compares paths that contain wildcards and templates
temporary_outputs.py        checks temporary outputs, and finds their readers
file_conflicts.py           detects tasks that would write a file while other tasks read or write it
plan.py                     the plan of one run
map_items.py                the items of `for_each` tasks
unresolved_spec.py          task specs that can be rendered only at run time
job_templates.py            renders the templates of a job, whose commands can refer to its files
target_settings.py          applies a target's defaults and limits to a job
"""
