"""Mutual TLS from PEM files, and a development certificate authority."""

import importlib.util
import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from quorate.kernel import decode_leniently
from quorate.kernel.errors import ConfigError, UsageError

_MEMORY: Final = "/dev/shm"
"""A directory whose files are not written to a disk, on Linux."""


def plain_pem(path: Path) -> bytes:
    """Return a PEM file as UTF-8 with LF. OpenSSL may silently skip a certificate after a byte order mark."""
    return decode_leniently(path.read_bytes()).encode()


@contextmanager
def loadable_pem(file: str) -> Iterator[str]:
    """Yield the path of a PEM file, or of a plain copy if it needs one; `ssl` reads keys only from files."""
    plain = plain_pem(Path(file))
    if b"-----BEGIN " not in plain:
        raise ConfigError(f"tls: {file} is not PEM: it has no line -----BEGIN; convert DER and PKCS #12 with openssl")
    if plain == Path(file).read_bytes():
        yield file
        return
    with NamedTemporaryFile(dir=_MEMORY if os.access(_MEMORY, os.W_OK) else None) as copy:  # only its owner can read it
        copy.write(plain)
        copy.flush()
        yield copy.name


def _load(context: ssl.SSLContext, certificate: str, key: str, authority: str) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        if certificate:
            with loadable_pem(certificate) as chain, loadable_pem(key) as secret:
                context.load_cert_chain(chain, secret, password="")  # never prompt for the password of a key
        with loadable_pem(authority) as trusted:
            context.load_verify_locations(trusted)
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


def make_certificates(
    directory: Path, names: Sequence[str], *, hosts: Sequence[str] = (), day_count: int = 825, renews: bool = False
) -> None:
    """Write NAME.pem and NAME.key for each name, and the authority ca.pem and ca.key if they do not exist.

    For development, not for production. A renewed certificate keeps its key, and its hosts unless others are given.
    The default hosts of a new one are 127.0.0.1 and localhost.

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
    if importlib.util.find_spec("cryptography") is None:
        raise UsageError("creating certificates needs the cryptography package: install Quorate with the extra 'tls'")
    from quorate.runtime.authority import create_authority, issue

    if not (renews or (directory / "ca.pem").exists()):
        create_authority(directory)
    for name in names:
        issue(directory, name, hosts, day_count)
