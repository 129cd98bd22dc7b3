"""Finds the files that are installed with the package, such as the alert rules."""

from pathlib import Path


def shared_files() -> Path:
    """Return the directory of the files that come with the package: the checkout, or share/quorate."""
    from importlib import metadata

    root = Path(__file__).parents[4]
    if not (root / "src" / "quorate").is_dir():  # not a checkout
        root = next(
            Path(f.locate()) for f in metadata.files("quorate-db") or () if f.name == "requirements.lock"
        ).parent
    return root
