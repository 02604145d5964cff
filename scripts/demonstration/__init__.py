"""The demo, which turns a table of Seattle's weather into a plot."""
