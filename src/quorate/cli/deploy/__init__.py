"""`quorate deploy`: installs the files of `quorate init` on their hosts, and starts the nodes.

command       the steps, and the waits for the cluster
nodes         what each host should have, from the directory of `init`
wheel         the wheel of the Quorate that is running
hosts         runs `host.sh` through ssh, and reads what it reports
backup_count  runs on a host, and looks into the repository
plan          compares both, without I/O: the objections, and the changes

Each run compares the hosts with the directory, and keeps no state here. So it can be repeated after any failure.
"""
