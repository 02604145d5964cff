"""The optional features that ship with Warrener.

Each subpackage is a plug-in. It is registered through entry points in `pyproject.toml`, exactly as a third-party
package would be, and the core never imports it. See docs/reference/plugins.md.
"""
