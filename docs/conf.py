"""The Sphinx configuration of the documentation site. `scripts/docs` builds it."""  # noqa: INP001

import sys
from importlib import metadata
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "scripts"))

project = "Warrener"
release = metadata.version("warrener")

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_copybutton", "docs_site.extension"]
root_doc = "README"
highlight_language = "none"
smartquotes = False  # It would turn the `--` of options into dashes.
myst_heading_anchors = 4

default_role = "code"  # Docstrings write code between single backticks, as Markdown does.
napoleon_numpy_docstring = False
add_module_names = False
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
python_maximum_signature_line_length = 90
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"Warrener {release}"
html_static_path = ["_static"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_theme_options = {"top_of_page_buttons": []}
copybutton_prompt_text = "$ "
