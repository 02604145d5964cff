"""Safe operations on files and directories that several services share and that jobs may modify.

site_layout.py      the directory layout of a site
locks.py            exclusive locks on open files
safe_io.py          reading and writing files whose path may lead to a FIFO, a symlink or a device
permissions.py      giving new files the umask and the group of the command that started their run
confined_reader.py  reading workflow files that refer to each other, without leaving one directory
tree_removal.py     measuring and removing directory trees whose content is controlled by jobs
python_projects.py  finding the root of the project to which a Python file belongs
secrets.py          reading secrets from files
threads.py          running blocking file operations in threads, safely under cancellation
"""
