"""Placement: which worker gets a task. Pure rules.

amounts       slots, cores, memory and GPUs
cached        the keys of environments and staged files
costs         candidates and places, and the cost of one at the other
room          the free room of a lane's workers, which tasks take greedily, in their turn
flow          the same tasks by a minimum-cost flow, if that is cheaper
reservations  room that is kept for a heavy task, and the tasks that may fill it meanwhile
"""
