#!/bin/sh
# The part of `quorate deploy` that runs on a host, as root. The first argument is examine, prepare, as_node, disable or start.
# The file `variables` beside this one has its inputs. Each function can be interrupted and run again.
set -eu
here=$(dirname "$0")
. "$here/variables"
export PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin" LC_ALL=C DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
umask 022
cd /
# One dependency has no wheel for Python 3.15 yet, and a host compiles nothing.
PYTHON=$(command -v python3.14 || echo python3)
export PYTHON
unit=quorate-node@$node.service
# The checksums of the files that this script has installed, as sha256sum prints them.
record=/etc/quorate/.deployed

# Prints lines of `name value`, and changes nothing.
examine() {
  echo "system $(. /etc/os-release && echo "$ID ${VERSION_ID-}")"
  echo "machine $(hostname) $(cat /etc/machine-id /proc/sys/kernel/random/boot_id 2>/dev/null | tr -d '\n')"
  [ ! -d /run/systemd/system ] || echo "has systemd"
  if command -v apt-get >/dev/null; then
    echo "has apt"
    # Without it, the client of S3 does not even start.
    [ -e /etc/ssl/certs/ca-certificates.crt ] || echo "lacks ca-certificates"
  fi
  "$PYTHON" -c 'import sys; print("python %d.%d" % sys.version_info[:2])' 2>/dev/null || true
  if "$PYTHON" -c 'import ensurepip' 2>/dev/null; then echo "has venv"; else needs_packages=yes; fi
  ! id quorate >/dev/null 2>&1 || echo "has user"
  [ ! -e "$program/.complete" ] || echo "has program"
  [ ! -e /opt/quorate ] || [ -L /opt/quorate ] || echo "has fixed-program"
  echo "link $(readlink /opt/quorate || true)"
  echo "run $(cat /etc/quorate/.run-id 2>/dev/null || true)"
  [ -z "$mount" ] || ! mountpoint -q "$mount" || echo "has mount"
  [ -z "$backups" ] || [ ! -d "$backups" ] || echo "has backups"

  [ -z "$(ls -A "$data" 2>/dev/null | grep -vx 'lost+found')" ] || echo "has data"
  echo "identity $(cat "$data/identity.json" 2>/dev/null || true)"
  echo "data-version $(cat "$data/postgresql/data/PG_VERSION" 2>/dev/null || true)"
  existing=$data; while [ ! -d "$existing" ]; do existing=$(dirname "$existing"); done
  echo "free-kib $(df -Pk "$existing" | awk 'NR == 2 { print $4 }')"
  sed -n 's/^cluster *= *"\(.*\)".*/cluster \1/p' /etc/quorate/node-*.toml 2>/dev/null || true
  sha256sum $paths 2>/dev/null | sed 's/^/file /'
  sed 's/^/deployed /' "$record" 2>/dev/null || true

  systemctl list-units --state=active --plain --no-legend 'quorate-node@*' 2>/dev/null | awk '{ print "active", $1 }'
  cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk '$4 == "0A" { sub(/.*:/, "", $2); print "port", $2 }'
  for other in $hosts; do getent ahosts "$other" >/dev/null || echo "unknown-host $other"; done

  versions=$(ls -d /usr/lib/postgresql/*/bin/initdb /usr/pgsql-*/bin/initdb 2>/dev/null | tr -cd '0-9.\n')
  for version in $versions; do
    # A package whose installation has broken off has its files already.
    case $(dpkg-query --show --showformat '${db:Status-Status}' "postgresql-$version" 2>/dev/null) in
      installed | not-installed | config-files | "") echo "installed $version" ;;
      *) needs_packages=yes ;;
    esac
  done
  case $postgresql in
    "") ;;
    any) [ -n "$versions" ] || needs_packages=yes ;;
    *) echo "$versions" | grep -qx "$postgresql" || needs_packages=yes ;;
  esac
  if [ -n "${needs_packages-}" ] && command -v apt-get >/dev/null; then
    # The lists of a new machine are often empty, so fetch them, but not into their place.
    mkdir -p "$here/lists/partial"
    lists="-o Dir::State::lists=$here/lists -o Dir::Cache=$here/lists -o APT::Sandbox::User=root"
    apt-get -qq $lists update >/dev/null 2>&1 || true
    apt-cache $lists pkgnames postgresql-1 | sed -n 's/^postgresql-\([0-9]*\)$/offered \1/p'
    apt-cache $lists show --no-all-versions python3 2>/dev/null | sed -n 's/^Version: \(3\.[0-9]*\).*/offered-python \1/p'
  fi
}

install_packages() {
  # Otherwise the package of PostgreSQL creates and starts a server of its own, on our port.
  case $packages in *postgresql-*)
    mkdir -p /etc/postgresql-common/createcluster.d
    echo "create_main_cluster = false" > /etc/postgresql-common/createcluster.d/quorate.conf
  esac
  # A new machine often runs its own updates, which hold the locks for minutes.
  attempt_count=1
  until apt-get -qq update || [ $attempt_count -ge 12 ]; do attempt_count=$((attempt_count + 1)); sleep 5; done
  dpkg --configure --pending || true  # what an interrupted run has left
  apt-get -qq -o DPkg::Lock::Timeout=600 install --yes --no-install-recommends $packages
}

install_program() {
  # Only this script makes a folder of that name. Without the mark it is unfinished, so no node has run from it.
  if [ "$(readlink /opt/quorate || true)" = "$program" ] && [ -e "$program" ]; then
    echo "$program is in use, but lacks its file .complete; move it away if it is damaged" >&2
    exit 1
  fi
  rm -rf "$program"
  sh "$here/deploy/install.sh" "$program" "$here"/*.whl "$extras" || {
    echo "Quorate was not installed; check that pip reaches its index from this host, and that /opt has room" >&2
    exit 1
  }
  sync -f "$program"
  touch "$program/.complete"
}

install_files() {
  replaced=/etc/quorate/replaced/$(date -u +%Y-%m-%dT%H:%M:%SZ)
  install -d -g quorate -m 750 /etc/quorate
  # Until all files are in place, the record has both versions of each, so an interrupted run can be repeated.
  (umask 077; echo "$checksums" >> "$record")
  sync "$record"
  for path in $changed; do
    if [ -e "$path" ]; then
      install -d -m 700 /etc/quorate/replaced "$replaced"
      cp -p --backup=numbered "$path" "$replaced"
    fi
    case $path in /etc/quorate/*) rights="-g quorate -m 640" ;; *) rights="-m 644" ;; esac
    install -D $rights "$here/files$path" "$path.new"
    sync "$path.new"
    mv "$path.new" "$path"
  done
  (umask 077; echo "$checksums" > "$record.new")
  sync "$record.new"
  mv "$record.new" "$record"
}

# Installs all that is missing. A running node keeps its former program until `start`.
prepare() {
  exec 1>&2 9> /run/quorate-deploy.lock  # dpkg prints its errors to standard output
  flock -n 9 || { echo "another deployment is still running on this host" >&2; exit 1; }
  [ -z "$packages" ] || install_packages 9>&-
  if ! id quorate >/dev/null 2>&1; then
    # A shared directory for the backups needs the same id on all hosts.
    if getent passwd 10001 >/dev/null || getent group 10001 >/dev/null; then user_id= group_id=; else
      user_id="--uid 10001" group_id="--gid 10001"
    fi
    getent group quorate >/dev/null || groupadd $group_id quorate
    useradd $user_id --gid quorate --home-dir /var/lib/quorate --no-create-home --shell /usr/sbin/nologin quorate
  fi
  [ -e "$program/.complete" ] || install_program
  install_files
  for directory in "$data" ${backups:+"$backups"} ${tests:+"$tests"}; do
    mkdir -p "$directory"
    if [ -z "$(ls -A "$directory" | grep -vx 'lost+found')" ] && [ "$(stat -c %U "$directory")" = root ]; then
      chown quorate:quorate "$directory"
      chmod 700 "$directory"
    fi
  done
}

# Runs a task of on_host.py, with the rights and the variables that the node will have.
as_node() {
  if [ -e /etc/quorate/s3-env ]; then set -a; . /etc/quorate/s3-env; set +a; fi
  umask 077
  runuser -u quorate -- "$program/bin/python" -P -m quorate.cli.deploy.on_host "$task" "/etc/quorate/node-$node.toml" < "$here/job"
}

# Keeps a node without data from starting, until `start`.
disable() {
  systemctl daemon-reload
  systemctl disable --quiet --now "$unit"
}

# Starts the node, or restarts it.
start() {
  ln -sfn "$program" /opt/quorate.new
  mv -T /opt/quorate.new /opt/quorate
  systemctl daemon-reload
  systemctl enable --quiet "$unit"
  systemctl reset-failed "$unit" 2>/dev/null || true
  if ! systemctl restart "$unit" 2>/dev/null; then
    journalctl --unit "$unit" --lines 12 --output cat --no-pager >&2
    exit 1
  fi
  echo "$run_id" > /etc/quorate/.run-id
}

"$1"
