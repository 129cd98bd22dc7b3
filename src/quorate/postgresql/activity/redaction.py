"""Removes passwords from the text of statements, which people copy into tickets and chats."""

import re
from typing import Final

HIDDEN: Final = "<the rest is hidden, because it may have a password>"

# A text may be cut off, or be nested in a string or a function. So the end of a literal is not looked for.
_BEFORE_SECRET: Final = re.compile(
    r"""
    (?:password | \bsecret\w{0,20}) "?\s*+(?:=\s*+)? (?= (?:E|U&)?' | \$[^\d\s] | /\* | -- )  # a literal or a comment
    | password= (?!\$\d)                                                       # in a connection string
    | \bconnection\s*+ (?= (?:E|U&)?' | \$[^\d\s] )                            # of a subscription
    | :// [^\s:/@]{0,100}+ : (?= [^\s@]{0,200}+ (?:@|$) )                      # in a URL
    """,
    re.IGNORECASE | re.VERBOSE,
)
# Far faster than the pattern, which matters for a thousand sessions.
_WORDS: Final = ("password", "secret", "connection", "://")


def without_secrets(text: str) -> str:
    """Return a text up to the first place at which a password may follow."""
    lower = text.lower()
    found = _BEFORE_SECRET.search(text) if any(word in lower for word in _WORDS) else None
    return text if found is None else f"{text[: found.end()]}{HIDDEN}"
