"""Lua 5.1 translated to Python, so that every operation pays for its work. Scripts run here from format 3 on."""
