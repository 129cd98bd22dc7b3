"""A Sphinx extension for pages that are plain Markdown, as a host of repositories shows them.

Such pages cannot have Sphinx's directives. So the sidebar comes from the tables in docs/index.md and in the README
of each folder, and a diagram is a block of code in the language `mermaid`.
"""

import html
import re
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

LISTED_PAGE = re.compile(r"^\| \[([^\]]+)\]\(([^)#]+)\.md\) \|", re.MULTILINE)
DIAGRAM = '<pre class="mermaid">'


def sidebar_entries(text: str, *, caption: str = "") -> str:
    """Return a hidden toctree of the pages that stand alone in the first cell of a row."""
    entries = "".join(f"{title.replace('`', '')} <{page}>\n" for title, page in LISTED_PAGE.findall(text))
    options = ":hidden:\n"
    if caption:
        options += f":caption: {caption}\n"
    return f"\n```{{toctree}}\n{options}\n{entries}```\n"


def add_sidebar(app: Sphinx, name: str, source: list[str]) -> None:
    """Add the toctrees to a page. Sphinx warns of a page that is in none of them, which fails the build."""
    if name == app.config.root_doc:
        for section in source[0].split("\n## ")[1:]:
            source[0] += sidebar_entries(section, caption=section.partition("\n")[0])
    elif name.startswith("docs/") and name.endswith("/README"):
        source[0] += sidebar_entries(source[0])
    elif name == "docs/reference/api":
        source[0] += "\n```{toctree}\n:glob:\n:titlesonly:\n\napi/*\n```\n"


def unlink_folders(app: Sphinx, name: str, source: list[str]) -> None:
    """Replace a link to a folder of the repository by its text. A link to a file becomes a download."""
    here = Path(app.srcdir, name).parent

    def replaced(link: re.Match[str]) -> str:
        if (here / link[2]).is_dir():
            return link[1]
        return link[0]

    source[0] = re.sub(r"\[([^\[\]]+)\]\(([\w./-]+)\)", replaced, source[0])


class Mermaid(SphinxDirective):
    """A diagram that the browser draws. Unlike sphinxcontrib-mermaid's modules, our script also loads from a file."""

    has_content = True

    def run(self) -> list[nodes.Node]:
        text = html.escape("\n".join(self.content))
        return [nodes.raw("", f"{DIAGRAM}{text}</pre>", format="html")]


def load_mermaid(app: Sphinx, _name: str, _template: str, context: dict[str, str], _tree: object) -> None:
    """Load the large script only on pages with a diagram."""
    if DIAGRAM in context.get("body", ""):
        app.add_js_file("mermaid.tiny.js")


def setup(app: Sphinx) -> None:
    app.add_directive("mermaid", Mermaid)
    app.connect("source-read", add_sidebar)
    app.connect("source-read", unlink_folders)
    app.connect("html-page-context", load_mermaid)
