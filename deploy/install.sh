#!/bin/sh
# Installs a wheel into a new virtual environment, with the versions and hashes of requirements.lock.
set -eu
[ $# -ge 2 ] || { echo "usage: install.sh DIRECTORY WHEEL [EXTRA,...]" >&2; exit 2; }
target=$1 wheel=$2 extras=${3:+[$3]}
[ ! -e "$target" ] || { echo "$target exists; install each version in its own directory" >&2; exit 1; }
lock=$(dirname "$0")/../requirements.lock
work=$(mktemp -d)
trap 'rm -rf "$work" "$target"' EXIT
export PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1

"${PYTHON:-python3}" -m venv "$target"
# With --require-hashes, pip would also install the development tools in the lock file. Downloading wheels runs no code.
sed -n 's/^\([a-z].*\) \\$/\1/p' "$lock" > "$work/versions"
"$target/bin/pip" download --only-binary :all: --constraint "$work/versions" --dest "$work" "$wheel$extras"
for file in "$work"/*.whl; do
  sum=$(sha256sum < "$file")
  cmp -s "$file" "$wheel" || grep -q "sha256:${sum%% *}" "$lock" ||
    { echo "the hash of ${file##*/} is not in $lock; nothing was installed" >&2; exit 1; }
done
"$target/bin/pip" install --no-index --find-links "$work" "quorate-db$extras"
"$target/bin/pip" uninstall --quiet --quiet --yes pip setuptools
trap 'rm -rf "$work"' EXIT
