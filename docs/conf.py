"""The Sphinx configuration of the documentation site. `scripts/docs` builds it."""  # noqa: INP001

import sys
from importlib import metadata
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "scripts"))

project = "Warrener"
release = metadata.version("warrener")

extensions = ["myst_parser", "sphinx_copybutton", "docs_site.extension"]
root_doc = "README"
highlight_language = "none"
smartquotes = False  # It would turn the `--` of options into dashes.
myst_heading_anchors = 4

html_theme = "furo"
html_title = f"Warrener {release}"
html_static_path = ["_static"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_theme_options = {"top_of_page_buttons": []}
copybutton_prompt_text = "$ "
