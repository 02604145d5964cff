"""The importer for Apache Oozie applications (https://oozie.apache.org): `workflow.xml` and its `job.properties`.

An Oozie workflow is a control flow, not a dependency graph. A token moves from `start` along one transition after
another. Only a fork splits the token, and only a join merges the tokens again.

xml_parser.py               parses untrusted XML, and keeps the line number of each element
control_flow.py             validates the control flow, and derives task dependencies from it
expressions.py              translates `${…}` to Warrener expressions and templates
properties.py               converts Oozie properties to workflow parameters
actions.py                  converts actions to jobs
translator.py               builds the tasks, including their retries and SLA deadlines
workflow.py                 imports a workflow together with its sub-workflows
coordinator.py              imports coordinators and bundles, which start workflows by time and data availability
coordinator_datasets.py     translates the data sets and input events of a coordinator
coordinator_schedule.py     translates the frequency and the controls of a coordinator
coordinator_expressions.py  evaluates the properties and expressions of a coordinator
importer.py                 the `Importer` plug-in
"""
