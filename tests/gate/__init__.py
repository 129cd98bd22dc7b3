"""Runs tests one file at a time, keeps the first result of each, and continues a run that has stopped.

`.ci/full`, `make rotation`, `make bounds`, `make acceptance` and `make soak` are its suites.

- `suites` plans the units of a run and their order.
- `runner` starts the units, each below a `keeper` that leaves no process behind.
- `recorder` is the pytest plugin that judges each test, with the list in `skips.toml`.
- `results` has the files of a run, and `report` prints them.
"""
