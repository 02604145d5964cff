"""The importer for HTCondor DAGMan workflows (https://htcondor.readthedocs.io) and the files they reference.

models.py              splits a DAG file into statements, and models the parsed file
parser.py              parses DAG commands, and follows includes, splices and sub-DAGs
flattening.py          flattens splices into one graph, and handles rescue files
submit_description.py  parses submit descriptions, including macros and conditionals
node_shell_scripts.py  builds the shell commands for a node, its scripts and its sub-DAG
translator.py          builds the workflow definition
importer.py            the `Importer` plug-in
"""
