"""Safe operations on files and directories that several services share and that jobs may modify.

site_layout.py      the directory layout of a site
safe_io.py          reading and writing files whose path may lead to a FIFO, a symlink or a device
confined_reader.py  reading workflow files that refer to each other, without leaving one directory
source_copies.py    copies of source files in a run directory, and inputs that a job has damaged
job_files.py        finding, hashing and copying the input and output files of jobs
work_directory.py   the private directory of an attempt, and committing its outputs to the run directory
temporary_files.py  the placeholders of deleted temporary outputs
remote_links.py     the symlinks that stand for files that are kept on a remote target
remote_files.py     counting the references to those files, and requesting their download
tree_removal.py     measuring and removing directory trees whose content is controlled by jobs
cleanup_policy.py   the rules that select what a site cleanup removes
cache_eviction.py   eviction for content-addressed file caches
file_digests.py     the remembered digests of large files
code_package.py     archives of user code, built from a directory or a git repository
secrets.py          reading secrets from files
threads.py          running blocking file operations in threads, safely under cancellation
"""
