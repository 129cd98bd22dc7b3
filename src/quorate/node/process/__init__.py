"""A node as a process of the operating system: its files, its start, its signals and its end."""
