"""Templates: `{{ params.year }}` inside the text of a section.

templates.py    texts with templates, and the names that they ask for
expressions.py  the text between the braces, computed on JSON values only
filters.py      `{{ value | filter }}`, and the bound on what a template may make
"""

TEMPLATE_OPEN = "{{"
"""The start of a template. It is defined here so that workers can use it without importing Jinja."""
