"""The one reader of tables, for `for_each`, parameter sweeps, uploaded sheets and previews.

reader.py     turns a file into columns and rows, and says which lines it has skipped
layout.py     finds the separator, the worksheet and the header
records.py    splits text into cells
workbooks.py  gets the cells of an Excel workbook as text
"""
