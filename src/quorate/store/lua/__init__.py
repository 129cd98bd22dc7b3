"""Lua 5.1 for EVAL: isolated, deterministic and metered. The design is in docs/decisions/0020-scripts.md."""
