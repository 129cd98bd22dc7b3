"""The two orders in which `QUORATE.LOAD` takes the elements of a large sorted set: those of its trees."""

from quorate.base.datatypes.pages.names import key_of
from quorate.base.datatypes.pages.sorted_sets import packed_score


def member_key(element: tuple[bytes, float]) -> bytes:
    """Return what orders the elements of BEGIN and MEMBERS."""
    return key_of(element[0])


def rank_key(element: tuple[bytes, float]) -> bytes:
    """Return what orders the elements of RANKS."""
    return packed_score(element[1]) + element[0]


class BadFormat(ValueError):
    """The bytes are not valid in the format. The message is a phrase without a subject."""
