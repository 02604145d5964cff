"""Files and folders that several programs share, and that jobs may change.

site.py           the folders of a site
cache.py          copies of files by their digests, between two water marks
regular.py        opening a file whose name may lead to a FIFO, a link or a device
bounded.py        reading a user's file or stream up to a limit
folder.py         files that name one another, all below one folder
descriptors.py    locks that no forked process keeps
gzip_members.py   compressed files that may be damaged in part
removal.py        measuring and removing folders whose content jobs chose
threads.py        blocking work with files, in a thread that is waited for
trees.py          the files of jobs: found by names, described, copied
"""
