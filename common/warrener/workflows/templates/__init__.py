"""The template language for task specs, as in `{{ params.year }}`.

compiler.py                 compiles strings with templates, and finds the names that they refer to
evaluator.py                evaluates the expression between the braces, on JSON values only
filters.py                  filters (`{{ value | filter }}`), and the limits on evaluation cost and output size
shell_scripts.py            renders the templates in a shell script, and quotes their values
shell_scanner.py            finds the places in a shell script where a quoted value would not be safe
time_filters.py             the filters for dates and times
requirement_expressions.py  the expression language for `requires`, `prefer` and scheduling rules
"""

TEMPLATE_OPEN = "{{"
"""The start of a template. It is defined here so that workers can use it without importing Jinja."""
