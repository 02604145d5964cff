"""Workflows of HTCondor's DAGMan (https://htcondor.readthedocs.io), with all files that they name.

statements.py   lines become statements
commands.py     the words of each command
dag.py          what one file says
reading.py      a file, and those that it includes, splices and starts
graph.py        splices put in: nodes that know one another
description.py  submit descriptions, with conditions.py, macros.py and words.py
jobs.py         the command of a node, and its scripts
sub_dags.py     a node that runs another DAG, and its scripts
priorities.py   any numbers become our ten levels
translation.py  the definition
rescue.py       what was done before
importing.py    all of it together
"""
