"""Writes the report of a search as a page, and as JUnit XML."""

import re
from html import escape
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from quorate.races.card_page import render_page
from quorate.races.finder.report import TITLES, Report, Shown
from quorate.races.statement_texts import printable

_NOT_IN_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


def write_html(report: Report, path: Path) -> None:
    """Write the list of findings, the totals, and each new finding with its whole run."""
    parts = ["<header><h1>Races and crashes</h1></header>"]
    links = [f'<a href="#finding-{number}">{escape(line)}</a>' for number, line in enumerate(report.ranking(), 1)]
    if links:
        parts.append(f'<section class="panel ranking">{"".join(links)}</section>')
    parts.append(_panel([*report.totals(), *report.closing_lines]))
    for number, shown in enumerate(report.new, 1):
        code = _panel([line.strip() for line in report.code_lines(shown)], "The lines of your application")
        test = _panel(report.replay(shown, report.options), "To search it again")
        card = shown.sighting.failure.card._html(f"{number}. ", code)
        parts.append(f'<article id="finding-{number}">{card}{test}</article>')
    if rivals := report.rival_lines():
        parts += ["<header><h1>The rivals of each route</h1></header>", _panel(rivals)]
    if harmless := report.harmless_lines():
        parts += ["<header><h1>Probably harmless</h1></header>", _panel(harmless)]
    if gaps := report.gaps():
        parts += ["<header><h1>Not covered</h1></header>", _panel(gaps)]
    path.write_text(printable(render_page("Races and crashes", parts)), encoding="utf-8", errors="replace")


def _panel(lines: list[str], title: str = "") -> str:
    text, head = escape("\n".join(lines)), title and f"<h2>{title}</h2>"
    return f'<section class="panel">{head}<pre>{text}</pre></section>' if lines else ""


def write_junit(report: Report, path: Path) -> None:
    """Write one test for the search as a whole, a failed one for each new finding, and a skipped one for the others."""
    suite = ET.Element("testsuite", name="find-races")
    whole = ET.SubElement(suite, "testcase", classname="find-races", name="search")
    summary = _printable([*report.totals(), *report.harmless_lines(), *report.gaps(), *report.closing_lines])
    if report.problem:
        ET.SubElement(whole, "error" if report.has_error else "failure", message=report.problem).text = summary
    else:
        ET.SubElement(whole, "system-out").text = summary
    for shown in report.new:
        _add_finding(suite, report, shown, "skipped" if report.options.accepts else "failure")
    for shown in report.accepted:
        _add_finding(suite, report, shown, "skipped")
    suite.set("tests", str(len(suite)))
    for attribute, tag in (("failures", "failure"), ("errors", "error"), ("skipped", "skipped")):
        suite.set(attribute, str(len(suite.findall(f"testcase/{tag}"))))
    root = ET.Element("testsuites")
    root.append(suite)
    ET.ElementTree(root).write(path, encoding="utf-8", xml_declaration=True)


def _add_finding(suite: ET.Element, report: Report, shown: Shown, tag: str) -> None:
    sighting = shown.sighting
    group = f"find-races.{TITLES[sighting.result.target.kind]}"
    case = ET.SubElement(suite, "testcase", classname=group, name=_printable([sighting.entry]))
    message = _printable([sighting.failure.card._finding])
    ET.SubElement(case, tag, message=message).text = _printable(report.finding(shown))


def _printable(lines: list[str]) -> str:
    return _NOT_IN_XML.sub("\N{REPLACEMENT CHARACTER}", "\n".join(lines))
