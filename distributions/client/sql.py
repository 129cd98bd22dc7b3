"""`quorate.sql` without the embedded tables. It is a package only for the parser that the race finder uses."""


def __getattr__(name: str) -> object:
    if name.startswith("_") or name == "typed":
        raise AttributeError(name)
    raise ModuleNotFoundError(
        f"{__name__}.{name} is not a part of quorate-client; install quorate-db instead", name=__name__
    )
