"""Mutual TLS from PEM files, and a development certificate authority."""

import importlib.util
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from tempfile import NamedTemporaryFile

from quorate.base.runtime.pem import plain_pem
from quorate.base.runtime.x509 import certificates_in, lists_in
from quorate.base.system.operating_system import memory_directory
from quorate.kernel.errors import ConfigError, UsageError


@contextmanager
def loadable_pem(file: str) -> Iterator[str]:
    """Yield the path of a PEM file, or of a plain copy if it needs one; `ssl` reads keys only from files."""
    plain = plain_pem(Path(file))
    if b"-----BEGIN " not in plain:
        raise ConfigError(
            f"tls: {file} is not PEM: it has no line -----BEGIN; "
            "save it as UTF-8, or convert DER and PKCS #12 with openssl"
        )
    if plain == Path(file).read_bytes():
        yield file
        return
    with _private_file(plain) as copy:
        yield copy


@contextmanager
def _private_file(data: bytes) -> Iterator[str]:
    with NamedTemporaryFile(dir=memory_directory()) as file:  # only its owner can read it
        file.write(data)
        file.flush()
        yield file.name


def _revocation_checks(certificate: str, authority: str) -> ssl.VerifyFlags:
    """Choose whether to check the intermediate authorities too.

    OpenSSL then needs a current list of every authority in a chain. A file may have only the list of the last one,
    which must not refuse every peer. So chains are checked once an authority above another has revoked something.
    """
    known = certificates_in(plain_pem(Path(authority)))
    if certificate:
        known += certificates_in(plain_pem(Path(certificate)))[1:]
    lists = lists_in(Path(authority))
    superiors = {one.issuer for one in known}
    is_known_revoked = any(one.has(intermediate) for one in lists for intermediate in known)
    may_be_revoked = any(one.serials and one.issuer in superiors for one in lists)
    if is_known_revoked or (may_be_revoked and superiors <= {one.issuer for one in lists}):
        return ssl.VERIFY_CRL_CHECK_CHAIN
    return ssl.VERIFY_CRL_CHECK_LEAF


def _load(context: ssl.SSLContext, certificate: str, key: str, authority: str) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        if certificate:
            with loadable_pem(certificate) as chain, loadable_pem(key) as secret:
                context.load_cert_chain(chain, secret, password="")  # never prompt for the password of a key
        with loadable_pem(authority) as trusted:
            context.load_verify_locations(trusted)
        if context.cert_store_stats()["crl"]:
            context.verify_flags |= _revocation_checks(certificate, authority)
    except (OSError, ssl.SSLError) as cause:
        raise ConfigError(
            f"tls: cannot use {', '.join(filter(None, (certificate, key, authority)))}: {cause}"
        ) from cause
    return context


def server_context(certificate: str, key: str, authority: str, *, needs_certificate: bool = True) -> ssl.SSLContext:
    """Return a context for listening; the certificates of clients must be signed by the authority."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED if needs_certificate else ssl.CERT_OPTIONAL
    return _load(context, certificate, key, authority)


def client_context(certificate: str, key: str, authority: str) -> ssl.SSLContext:
    """Return a context for connecting; servers must present a certificate signed by the authority for their host."""
    return _load(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), certificate, key, authority)


def _require_cryptography(purpose: str) -> None:
    if importlib.util.find_spec("cryptography") is None:
        raise UsageError(f"{purpose} needs the cryptography package: install Quorate with the extra 'tls'")


def self_signed_context() -> tuple[ssl.SSLContext, str]:
    """Return a context for listening with a new key, and the SHA-256 of its certificate."""
    _require_cryptography("serving calls in a cluster with TLS")
    from quorate.base.runtime.authority import self_signed

    context, (certificate, key) = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), self_signed()
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    with _private_file(certificate + key) as file:
        context.load_cert_chain(file)
    return context, sha256(ssl.PEM_cert_to_DER_cert(certificate.decode())).hexdigest()


def revoke_certificates(directory: Path, names: Sequence[str]) -> None:
    """Add certificates, and those that they have renewed, to the revocation list in ca.pem. Raise UsageError."""
    _require_cryptography("revoking certificates")
    from quorate.base.runtime.authority import revoke

    revoke(directory, names)


def make_certificates(
    directory: Path, names: Sequence[str], *, hosts: Sequence[str] = (), day_count: int = 825, renews: bool = False
) -> None:
    """Write NAME.pem and NAME.key for each name, and the authority ca.pem and ca.key if they do not exist.

    For development, not for production. A renewed certificate keeps its key unless it is revoked, and its hosts unless
    others are given. The default hosts of a new one are 127.0.0.1 and localhost.

    Raises:
        UsageError: a new certificate exists or a renewed one does not, the authority has no key, a name or host is
            not valid, or the `cryptography` package is not installed.
    """
    for name in names:
        if name in ("", "ca") or "/" in name or name.startswith(".") or len(name.encode()) > 64:
            raise UsageError(f"{name!r} is not a valid certificate name: the files are NAME.pem and NAME.key")
        if (directory / f"{name}.pem").exists() != renews:
            problem = "does not exist" if renews else "already exists (--renew replaces it)"
            raise UsageError(f"{directory / name}.pem {problem}; nothing was written")
    if not all(host and host.isascii() for host in hosts):
        raise UsageError(f"hosts must be addresses or ASCII names, got {list(hosts)}")
    _require_cryptography("creating certificates")
    from quorate.base.runtime.authority import create_authority, issue

    if not (renews or (directory / "ca.pem").exists()):
        create_authority(directory)
    for name in names:
        issue(directory, name, hosts, day_count)
