"""Build the release of the current commit into dist/, and test it as users install it. Uploads nothing.

Run it through `make release`, which installs its tools and runs the checks first. The steps:

1. Set the number in `src/quorate/version.py`, date the first section of `CHANGELOG.md`, and commit.
2. Run `.ci/full`, `make soak`, `make acceptance`, `make bounds` on a quiet machine, and `make release`.
3. Record the public names with `python -m tools.documented record`, in place of the last record, and empty
   `tests/releases/intended-breaks.txt`. Record the data with `tests/releases/stored.py` and
   each `tests/releases/*/sources.py`. Nothing in that data may expire before 2100. Add the release to the tests in
   `tests/releases` and to the table in docs/reference/versions.md.
4. Tag the commit `vVERSION`, and publish `dist/`.
"""

import argparse
import hashlib
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SMOKE_TEST = """
import importlib.metadata, quorate.sync
assert importlib.metadata.version("quorate-db") == quorate.__version__
with quorate.sync.open("store") as db:
    db.put("key", "value")
with quorate.sync.open("store") as db:
    assert db.get("key") == b"value"
"""


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> str:
    """Return the output of a command; end the release if it fails."""
    env = os.environ | {"PYTHONPATH": ""} | variables
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"no release was written; this failed: {' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def check_commit(root: Path, version: str) -> None:
    if changes := run("git", "status", "--porcelain", cwd=root):
        sys.exit(f"commit or remove these changes first:\n{changes}")
    tags = ("git", "tag", "--list", f"v{version}")
    if run(*tags, cwd=root) != run(*tags, "--points-at", "HEAD", cwd=root):
        sys.exit(f"v{version} is another commit; raise __version__ in src/quorate/version.py")


def release_notes(changelog: str, version: str) -> str:
    title, _, notes = changelog.split("\n## ")[1].partition("\n")
    if title.split(",")[0] != version or not notes.strip():
        sys.exit(f"the first section of CHANGELOG.md must describe {version}, got {title!r}")
    return f"# Quorate {version}\n{notes}"


def build(source: Path, out: Path, *targets: str, **variables: str) -> None:
    options = [f"--target={target}" for target in targets]
    run(sys.executable, "-m", "hatchling", "build", "--directory", out, *options, cwd=source, **variables)


def checksums(directory: Path) -> str:
    return "".join(f"{hashlib.sha256(p.read_bytes()).hexdigest()}  {p.name}\n" for p in sorted(directory.iterdir()))


def build_twice(work: Path, version: str) -> Path:
    """Build from the commit, and again from the source archive. Return the unpacked archive if all files are equal."""
    archive = work / "commit.tar"
    run("git", "archive", "--prefix=commit/", "--output", archive, "HEAD")
    for source, out in ((work / "commit", work / "dist"), (work / f"quorate_db-{version}", work / "again")):
        run("tar", "-xf", archive, cwd=work)
        (source / "PKG-INFO").unlink(missing_ok=True)
        build(source, out, "sdist", "wheel")
        for subset in ("sim", "client"):
            build(source / "distributions" / subset, out, "wheel")
        (archive,) = out.glob("*.tar.gz")
    first, second = checksums(work / "dist"), checksums(work / "again")
    if first != second:
        sys.exit(f"the build is not reproducible:\n{first}\n{second}")
    return source


def install_and_test(wheel: Path, target: Path) -> None:
    run("sh", ROOT / "deploy" / "install.sh", target, wheel, PYTHON=sys.executable)
    run(target / "bin" / "python", "-c", SMOKE_TEST, cwd=target)
    # --help imports every command, and the simulation runs a cluster and the checkers.
    for arguments in ("--help", "files copy", "sim --seed 1"):
        run(target / "bin" / "quorate", *arguments.split(), cwd=target)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--compiled", action="store_true", help="also build a wheel with compiled checkers")
    is_compiled = parser.parse_args().compiled
    version = runpy.run_path(str(ROOT / "src" / "quorate" / "version.py"))["__version__"]
    check_commit(ROOT, version)
    notes = release_notes((ROOT / "CHANGELOG.md").read_text("utf-8"), version)
    if (ROOT / "dist").exists():
        sys.exit("dist/ exists; remove it first")
    with tempfile.TemporaryDirectory() as folder:
        work, out = Path(folder), Path(folder, "dist")
        source = build_twice(work, version)
        if is_compiled:
            build(source, out, "wheel", HATCH_BUILD_HOOKS_ENABLE="1")
        for wheel in sorted(out.glob("quorate_db-*.whl")):
            install_and_test(wheel, work / wheel.stem)
            run("diff", "--recursive", source / "deploy", work / wheel.stem / "copy" / "deploy")
            options = ("--output-reproducible", "--output-file", wheel.with_suffix(".cdx.json"))
            run(ROOT / ".cache" / "release" / "bin" / "cyclonedx-py", "environment", *options, work / wheel.stem)
        (out / "NOTES.md").write_text(notes, "utf-8")
        (out / "SHA256SUMS").write_text(checksums(out), "utf-8")
        shutil.move(out, ROOT / "dist")
    for path in sorted((ROOT / "dist").iterdir()):
        print(f"{path.stat().st_size:>12,}  dist/{path.name}")


if __name__ == "__main__":
    main()
