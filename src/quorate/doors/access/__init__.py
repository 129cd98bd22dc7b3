"""What all ports share for security: users, passwords, and the trail of events."""

from quorate.doors.access.passwords import hash_password
from quorate.doors.access.trail import Trail, verify_trail
from quorate.doors.access.users import DEFINED_IN_FILE, Login, Table, Users, configured_users
