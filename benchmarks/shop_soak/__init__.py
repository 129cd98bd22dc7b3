"""The demo's shop for hours, on three machines with backups and faults. It ends with a restore and a verdict.

machines  the cluster: names, TLS, delay, disks that can lose their power, and a distant bucket
site      the shop's processes and its buyers
invoices  what the soak adds to the demo's Django project
faults    what goes wrong, what the site may see of it, and which processes are spared
samples   what is measured meanwhile
levels    the judgement of those samples
waits     the judgement of how long requests and tasks have waited
verdict   the judgement of the faults, the requests, the books and the backups
run       the sequence of all these

The machines and several faults are those of the tests, so this package needs a checkout.
"""
