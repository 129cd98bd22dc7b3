"""The tour as one page without scripts, which loads no other file."""

import re
from html import escape
from importlib import resources
from string import Template

from quorate.kernel import spacetime
from quorate.lab.show import source_of
from quorate.lab.tour.topics import Chapter, Runner, Topic


def render_page(chapters: dict[str, Chapter], runner: Runner) -> str:
    """Run all commands, and return the page."""
    pictures: dict[str, str] = {}
    links, sections = [], []
    token = spacetime.PICTURES.set(pictures)
    try:
        for key, chapter in chapters.items():
            items = "".join(f'<a href="#{name}">{escape(topic.title)}</a>' for name, topic in chapter.topics.items())
            links.append(f"<details><summary>{escape(chapter.title)}</summary>{items}</details>")
            sections.append(f'<h2 id="{key}">{escape(chapter.title)}</h2>')
            sections += [
                _article(name, topic, runner.output(topic), pictures) for name, topic in chapter.topics.items()
            ]
    finally:
        spacetime.PICTURES.reset(token)
    template = Template(resources.files(__package__).joinpath("page.html").read_text("utf-8"))
    return template.substitute(links="\n".join(links), sections="\n".join(sections))


def _article(name: str, topic: Topic, output: str, pictures: dict[str, str]) -> str:
    # A sentence may wrap on a narrow screen. Lines of tables and diagrams have runs of spaces, and must not.
    figure = "<pre>" + re.sub(r"(?m)^(?!.*  ).*[.:?]$", r"<span>\g<0></span>", escape(output)) + "</pre>"
    # The longest first, because one diagram can be the beginning of another.
    for text in sorted(pictures, key=len, reverse=True):
        figure = figure.replace(escape(text), f"</pre>{pictures[text]}<pre>")
    remarks = "".join(f"<dt>{label}</dt><dd>{_prose(text)}</dd>" for label, text in topic.remarks.items())
    verb, subject, *_ = topic.command.removeprefix("lab ").split()
    code = (
        f"<details><summary>Code</summary><pre>{escape(source_of(subject))}</pre></details>" if verb == "show" else ""
    )
    return (
        f'<article id="{name}"><h3><a href="#{name}">{escape(topic.title)}</a></h3><p>{_prose(topic.sentence)}</p>'
        f"<figure><figcaption>quorate {escape(topic.command)}</figcaption>"
        f'<div tabindex="0">{figure}</div></figure><dl>{remarks}</dl>{code}</article>'
    )


def _prose(text: str) -> str:
    return re.sub("`(.+?)`", r"<code>\1</code>", escape(text))
