"""`quorate deploy`: installs the files of `quorate init` on their hosts, and starts, replaces or restores the nodes.

command    the steps
draft      changes the files for other hosts, or for a restore
nodes      what each host should have, from the directory of `init`
wheel      the wheel of the Quorate that is running
hosts      runs `host.sh` through ssh, and reads what it reports
plan       compares both, without I/O: the objections, and the changes
members    changes the members, and waits for the cluster
naming     checks the cluster's name, or prints the new settings
restoring  the steps of a restore
on_host    runs on a host: looks into the repository, and restores
transfer   runs on two hosts, and copies a restored directory

Each run compares the hosts with the directory. So it can be repeated after any failure.
"""
