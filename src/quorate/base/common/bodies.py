"""Decoding of MessagePack that clients wrote and that every replica must read in the same way.

A decoder skips fields that it does not know by recursion. Whether it succeeds with a deeply nested one depends on the
version of Python and on the depth of its stack, so replicas would differ. From cluster format 3 on, unknown fields are
therefore refused. What remains is nested only as deeply as the declared type.
"""

import operator
from functools import cached_property, reduce
from types import UnionType
from typing import Annotated, Any, Generic, TypeVar, get_args, get_origin

import msgspec

from quorate.kernel import Codec, Malformed

T = TypeVar("T")


class BodyCodec(Generic[T]):
    """Encodes and decodes one type. It must not be recursive, and all its structs must forbid unknown fields."""

    def __init__(self, kind: type[T]) -> None:
        self._kind = kind
        self._decoder = msgspec.msgpack.Decoder(kind)
        self.encode = msgspec.msgpack.Encoder().encode

    def decode(self, data: bytes, store_format: int) -> T:
        """Return the value as a store of this format reads it; raise `Malformed` for anything else."""
        try:
            return self._decoder.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError) as cause:
            if store_format >= 3:
                raise Malformed(str(cause)) from cause
        return self._decoder.decode(self.encode(self._lenient.decode(data)))

    @cached_property
    def _lenient(self) -> Codec[Any]:
        return Codec(_lenient_type(self._kind))


def _lenient_type(hint: Any) -> Any:
    """Return a copy of a type whose structs skip unknown fields."""
    origin, args = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return Annotated[_lenient_type(args[0]), *args[1:]]
    if origin is UnionType:
        return reduce(operator.or_, map(_lenient_type, args))
    if origin in (list, dict):
        return origin[*map(_lenient_type, args)]
    if not isinstance(hint, type) or not issubclass(hint, msgspec.Struct):
        return hint
    assert hint.__struct_config__.forbid_unknown_fields, "every struct of a body forbids unknown fields"
    field: Any = msgspec.field  # its overloads take only one of these arguments
    fields = [
        (one.name, _lenient_type(one.type), field(default=one.default, default_factory=one.default_factory))
        for one in msgspec.structs.fields(hint)
    ]
    return msgspec.defstruct(hint.__name__, fields, array_like=True)
