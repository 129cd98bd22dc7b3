"""Hooks into clients whose sockets are in C, where neither the simulator nor an audit hook sees them."""

import functools
from collections.abc import Callable
from typing import Any, Final

from quorate.races.patching import when_imported
from quorate.sim.foreign.hosted import replace_method

_GRPC_KINDS: Final = ("UnaryUnary", "UnaryStream", "StreamUnary", "StreamStream", "SingleThreadedUnaryStream")
# Module → class → the methods that send. Not every version has all of them.
_SENDERS: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "pycurl": {"Curl": ("perform", "perform_rb", "perform_rs", "send", "ws_send"), "CurlMulti": ("add_handle",)},
    "curl_cffi": {"Curl": ("perform", "ws_send"), "AsyncCurl": ("add_handle",)},
    "grpc._channel": {f"_{kind}MultiCallable": ("__call__", "with_call", "future") for kind in _GRPC_KINDS},
    "grpc.aio._channel": {f"{kind}MultiCallable": ("__call__",) for kind in _GRPC_KINDS},
    "confluent_kafka": {"Producer": ("produce", "produce_batch")},
    "zmq": {"Socket": ("send",)},
}


def watch_native_clients(before_send: Callable[[str], None]) -> None:
    """From now on, call a function with the name of a package before that sends. If it raises, nothing is sent."""

    def install(name: str, module: Any) -> None:
        announce = functools.partial(before_send, name.partition(".")[0])
        for class_name, methods in _SENDERS[name].items():
            owner = getattr(module, class_name, None)
            # A test may have put a mock or a class of its own there.
            if isinstance(owner, type) and owner.__name__ == class_name:
                for method in vars(owner).keys() & methods:
                    _precede(owner, method, announce)

    for name in _SENDERS:
        when_imported(name, functools.partial(install, name))


def _precede(owner: type, name: str, announce: Callable[[], None]) -> None:
    real = vars(owner)[name]
    if hasattr(real, "mock_calls"):
        return

    @functools.wraps(real)
    def wrapper(*args: Any, **options: Any) -> Any:
        announce()
        return real(*args, **options)

    try:
        setattr(owner, name, wrapper)
    except TypeError:
        # A class of C is immutable. A subclass in its place would miss the handles that exist already.
        replace_method(owner, name, wrapper, undo=[])
