"""What reaches the users of PostgreSQL's authority when an operator replaces it."""

import pytest
from msgspec.structs import replace

from quorate.base.runtime import make_certificates
from quorate.node.backups.postgresql.primary import LocalFiles, Primary
from quorate.node.process.lifecycle import reloaded
from quorate.node.server import Config, exports

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_the_archiver_trusts_an_authority_that_was_added_during_its_epoch(tmp_path):
    for name in ("old", "new"):
        make_certificates(tmp_path / name, ["postgresql"])
    trusted = tmp_path / "old/ca.pem"
    servers = exports.PostgresqlServers(1, 18, 1, "secret", has_tls=True, port="", servers=["db:7280"], cluster_id="")
    primary = Primary(servers, LocalFiles(authority=str(trusted)))
    assert len(primary.session().login.tls.get_ca_certs()) == 1

    trusted.write_text(trusted.read_text() + (tmp_path / "new/ca.pem").read_text())

    assert len(primary.session().login.tls.get_ca_certs()) == 2


@pytest.mark.parametrize(("certificate", "authority"), [("", "new.pem"), ("postgresql.pem", "ca.pem")])
def test_another_file_of_the_authority_needs_a_restart_if_postgresql_uses_it(certificate, authority):
    plain = Config(node=1, data="data", peers={})
    tls = replace(plain.tls, certificate="node.pem", authority="ca.pem")
    old = replace(plain, tls=tls, postgresql=replace(plain.postgresql, certificate=certificate, key=certificate))

    assert reloaded(old, replace(old, tls=replace(tls, authority="new.pem"))).tls.authority == authority
