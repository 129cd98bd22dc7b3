"""Turns values into JSON and back, as their type annotations say. `marks.py` describes the format."""

from quorate.payloads.checks import check_type
from quorate.payloads.reader import decode, decode_for_display
from quorate.payloads.shapes import UNKNOWN, Shape, shape_of
from quorate.payloads.unknown_fields import UnknownFields
from quorate.payloads.writer import PAYLOAD_BYTES_MAX, encode
