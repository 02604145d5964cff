"""The charts of a run, as pure functions from the views of the REST API to HTML and SVG.

Each `render_…` function takes the gateway's base path for its links. With `None`, it renders the chart for a
self-contained file instead: without links, and with references to icons in the same document.
"""
