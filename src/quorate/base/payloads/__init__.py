"""Turns values into JSON and back, as their type annotations say. `marks.py` describes the format."""

from quorate.base.payloads.checks import check_type
from quorate.base.payloads.reader import decode, decode_for_display
from quorate.base.payloads.shapes import SENT, UNKNOWN, Shape, shape_of
from quorate.base.payloads.unknown_fields import UnknownFields
from quorate.base.payloads.writer import PAYLOAD_BYTES_MAX, encode
