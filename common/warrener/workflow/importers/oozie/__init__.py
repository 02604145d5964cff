"""Workflows of Apache Oozie (https://oozie.apache.org): `workflow.xml`, with the `job.properties` beside it.

An Oozie workflow is a token that walks from `start` along one transition after another, and no set of needs. Only a
fork makes several of it, and only a join makes one of them again.

document.py     XML with the lines of its elements, and nothing that reaches beyond its text
nodes.py        the nodes of a workflow, and the ways between them
flow.py         which nodes the token can reach, and which join ends which fork
gates.py        the needs of each node, made of the ways that lead to it
expressions.py  `${…}` becomes an expression or a template of ours
parameters.py   properties become parameters
reading.py      the texts of an action
programs.py     its program, as a person would type it
actions.py      its job
retries.py      its retries
deadlines.py    its SLA
translation.py  the definition
importing.py    all of it together, with the sub-workflows
coordinators/   coordinators and bundles, which start workflows by time and data
"""
