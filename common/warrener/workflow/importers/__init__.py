"""Workflows and executions of other systems become workflows of ours.

wfformat.py   executions in WfFormat: their tasks last as long as they did
dagman/       workflows of HTCondor's DAGMan
oozie/        workflows of Apache Oozie
verdicts.py   what became of each line of such a file
folder.py     the files of a workflow, all below one folder
names.py      names that are valid here
stand_ins.py  jobs that stand for others, and words for their shells
"""
