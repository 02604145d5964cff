"""The simulation of data sets, events, waits and the result cache, which every third seed includes."""
