"""Objects: values of any size, in chunks that are named by their hash.

`chunks` stores and collects them. `bucket` gives them names, and `payloads` gives them to jobs and runs.
"""

from quorate.services.objects import downloads
from quorate.services.objects.bucket import (
    OBJECT_NAME_BYTES_MAX,
    Bucket,
    Content,
    ObjectInfo,
    ObjectPage,
    ObjectReader,
    Upload,
    pieces_of,
)
from quorate.services.objects.chunks import CHUNK_BYTES
from quorate.services.objects.payloads import Payloads, encode_large

__all__ = [
    "CHUNK_BYTES",
    "OBJECT_NAME_BYTES_MAX",
    "Bucket",
    "Content",
    "ObjectInfo",
    "ObjectPage",
    "ObjectReader",
    "Payloads",
    "Upload",
    "downloads",
    "encode_large",
    "pieces_of",
]
