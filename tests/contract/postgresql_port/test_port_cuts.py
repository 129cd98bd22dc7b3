"""A cut holds all replies, but only briefly, and counts only with a majority."""

import contextlib
import time

import pytest

from quorate.base.env import Address
from quorate.kernel.errors import Unreachable
from quorate.postgresql.channel import LEASE_S
from quorate.postgresql.reply_hold import ReplyHold
from tests.contract.postgresql_port.rig import HOST, PASSWORD, PATIENCE_S

pytestmark = [pytest.mark.real, pytest.mark.slow]


def hold_of(port, epoch=1, password=PASSWORD):
    return contextlib.closing(ReplyHold(Address(HOST, port.port), epoch, password))


def test_a_confirmed_cut_has_let_no_reply_pass(make_port, threads):
    port, confirmed_count = make_port().route(1), 0
    with port.connect() as connection:
        while confirmed_count < 2:
            with contextlib.suppress(Unreachable), hold_of(port) as hold:  # a busy machine may take too long
                hold.begin(1)
                reply = threads.submit(connection.execute, "SELECT 1")
                time.sleep(LEASE_S / 3)  # a barrier passes meanwhile
                has_passed = reply.done()
                hold.confirm()
                assert not has_passed
                confirmed_count += 1
                reply.result(PATIENCE_S)


def test_a_backup_that_hangs_or_dies_stops_no_session_and_its_cut_does_not_count(make_port):
    port = make_port().route(1)
    with port.connect() as connection:
        with hold_of(port) as hold:
            hold.begin(3_600)
            connection.execute("SELECT 1")
            with pytest.raises(Unreachable, match="abandoned"):
                hold.confirm()
        with hold_of(port) as hold:
            hold.begin(1)
        connection.execute("SELECT 1")


def test_a_cut_without_a_majority_does_not_count_despite_the_lease(pair, make_port):
    port = make_port(prelude="import quorate.postgresql.channel as channel; channel.LEASE_S = 3_600").route(1)
    port.connect().close()
    with pair.frozen_standby(), hold_of(port) as hold:
        hold.begin(1)
        with pytest.raises(Unreachable, match="no majority"):
            hold.confirm()


def test_only_the_primary_of_the_epoch_holds_and_only_for_the_cluster_itself(make_port):
    port = make_port().route(2)
    port.connect().close()
    forwarder = make_port().route(2, port)
    for target, epoch, password in ((port, 1, PASSWORD), (port, 2, "wrong"), (forwarder, 2, PASSWORD)):
        with hold_of(target, epoch, password) as hold, pytest.raises(Unreachable, match="does not lead to a primary"):
            hold.begin(1)
