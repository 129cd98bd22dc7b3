"""The ways to write a text and a comment. Their contents look like the end of a quote, a comment or a statement."""

from tests.contract.postgresql.generator.fragments import optional, sql

_PIECES = [";", "; ", "'", '"', "--", "$$", "$1", "?", ":a", "%s", "\\", "[", "`", "x", "é", "; DELETE FROM log; "]


def awkward_text(dice, more=("/*", "*/", "\n")):
    return "".join(dice.choice([*_PIECES, *more]) for _ in dice.times(1, 4))


def plainly_quoted(text):
    return "'" + text.replace("'", "''") + "'"


def quoted(dice, text):
    escaped = text.replace("\\", "\\\\").replace("'", "\\'").replace("\n", "\\n")
    spellings = [
        plainly_quoted(text),
        f"E'{escaped}'",
        f"$tag${text}$tag$",
        plainly_quoted(text[:1]) + "\n" + plainly_quoted(text[1:]),
    ]
    if "$" not in text:
        spellings.append(f"$${text}$$")
    return sql("{}", dice.choice(spellings), simpler=["'x'"])


def comment(dice):
    template = dice.choice(["-- {}\n", "-- /* {}\r", "/* {} */", "/* /* {} */ {} */"])
    return optional(template, awkward_text(dice, more=()), awkward_text(dice, more=()))
