"""The DNS port: an authoritative server for the zone `quorate.`, which contains the service registry."""

from quorate.node.doors.dns.server import DNSServer
