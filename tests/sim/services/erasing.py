"""What an administrator does to erase the services of a simulated cluster."""

from quorate.client import Connection
from quorate.races.cluster.cluster import ADMIN_PASSWORD


async def erase_services(db, address):
    connection = await Connection.open(db.executor.env.streams, address)
    await connection.request([b"AUTH", b"admin", ADMIN_PASSWORD.encode()])
    await connection.request([b"QUORATE.ERASE", b"SERVICES"])
    connection.close()
