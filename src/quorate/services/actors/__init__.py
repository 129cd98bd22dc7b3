"""Virtual actors: objects with a name and a stored state, which one process at a time keeps in memory.

The registry says which host should have a shard of actors; the tenure of the shard decides which host has it. Every
call ends with a transaction that requires that tenure, so hosts that disagree cost time, but never state.

Source: Bernstein and others, "Orleans: Distributed Virtual Actors for Programmability and Scalability", 2014.
"""
