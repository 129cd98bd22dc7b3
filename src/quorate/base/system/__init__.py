"""What depends on the operating system or on the interpreter. Import its modules directly.

operating_system   the calls that only Linux has
tcp_liveness       how a connection notices that its peer has vanished
allocator          what glibc does with freed memory
shutdown           the order in which a program ends
"""
