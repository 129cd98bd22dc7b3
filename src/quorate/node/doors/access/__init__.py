"""What all ports share for security: users, passwords, and the trail of events."""

from quorate.node.doors.access.passwords import hash_password
from quorate.node.doors.access.trail import Trail, verify_trail
from quorate.node.doors.access.users import DEFINED_IN_FILE, Login, Table, Users, configured_users
