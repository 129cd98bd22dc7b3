"""Sphinx's settings for `make docs`. The source is the whole repository, so links also work in a checkout."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

project = "Quorate"
extensions = ["myst_parser", "sphinx_copybutton", "repository_pages"]
root_doc = "docs/index"
include_patterns = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "SECURITY.md",
    "docs/**",
    "examples/*/README.md",
]
exclude_patterns = [".*", "out", "src", "tests"]
# The API reference is generated. Its own suffix keeps it from counting as a part of the manual in tests.
source_suffix = {".md": "markdown", ".myst": "markdown"}

myst_heading_anchors = 4
myst_fence_as_directive = ["mermaid"]
suppress_warnings = ["misc.highlighting_failure"]  # an example with "…" is still highlighted
smartquotes = False  # they would turn --option into a dash

html_theme = "furo"
html_title = "Quorate"
html_static_path = ["static", "../../.cache/site/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js"]
html_extra_path = ["extra"]
html_css_files = ["site.css"]
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_copy_source = False
html_show_copyright = False
html_use_index = False
