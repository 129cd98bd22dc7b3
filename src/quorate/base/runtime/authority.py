"""The development certificate authority: a directory with NAME.pem and NAME.key, where the authority is `ca`."""

import datetime as dt
import ipaddress
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from quorate.base.runtime.directory import replace_file, write_secret
from quorate.base.runtime.pem import REVOCATION_LIST, plain_pem, revocation_lists
from quorate.kernel.errors import UsageError

_AUTHORITY: Final = "Quorate development authority"
_AUTHORITY_DAY_COUNT: Final = 3_650
# Only key_cert_sign and crl_sign. Python 3.13 refuses an authority without this extension.
_AUTHORITY_USAGE: Final = x509.KeyUsage(*(bit in (5, 6) for bit in range(9)))


def create_authority(directory: Path) -> None:
    """Write a new authority."""
    directory.mkdir(parents=True, exist_ok=True)
    key = _new_key(directory / "ca.key")
    draft = _draft(_AUTHORITY, key, _AUTHORITY_DAY_COUNT).add_extension(_AUTHORITY_USAGE, critical=True)
    _sign(draft.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True), key, directory / "ca.pem")


def issue(directory: Path, name: str, hosts: Sequence[str], day_count: int) -> None:
    """Write a certificate, or renew it if it exists."""
    signer, path = _signer(directory), directory / f"{name}.pem"
    _require_unexpired(directory, signer)
    revoked = {entry.serial_number for one in _lists(directory) for entry in one}
    old = _certificates(path)[:1]
    keeps_key = path.exists() and not any(one.serial_number in revoked for one in old)
    key = (_read_key if keeps_key else _new_key)(path.with_suffix(".key"))
    names = x509.SubjectAlternativeName(map(_host_name, hosts or ("127.0.0.1", "localhost")))
    if path.exists() and not hosts:
        try:
            names = (
                x509.load_pem_x509_certificate(plain_pem(path)).extensions.get_extension_for_class(type(names)).value
            )
        except (ValueError, x509.ExtensionNotFound) as cause:
            raise UsageError(f"cannot read the hosts of {path}; give them with --hosts") from cause
    for one in old:  # it stays valid, so the thief of its key could use it
        with (directory / "ca.renewed").open("ab") as file:
            file.write(one.public_bytes(Encoding.PEM))
    _sign(_draft(name, key, day_count).add_extension(names, critical=False), signer, path)


def revoke(directory: Path, names: Sequence[str]) -> None:
    """Replace the revocation list of the current authority by one that has these certificates too."""
    signer, path, now = _signer(directory), directory / "ca.pem", dt.datetime.now(dt.UTC)  # noqa: TID251
    authority = next(one for one in _certificates(path) if one.public_key() == signer.public_key())
    own = [one for one in _lists(directory) if one.is_signature_valid(signer.public_key())]
    entries = {entry.serial_number: entry for one in own for entry in one}
    for name in names:
        found = [one for one in _certificates(directory / f"{name}.pem") if one != authority]
        try:
            found[0].verify_directly_issued_by(authority)
        except IndexError, ValueError, InvalidSignature:
            raise UsageError(f"{directory / name}.pem is not a certificate of ca.key; nothing was revoked") from None
        for one in (found[0], *_certificates(directory / "ca.renewed")):
            if one.public_key() == found[0].public_key():
                entries[one.serial_number] = x509.RevokedCertificateBuilder(one.serial_number, now).build()
    # An expired list would refuse all certificates.
    span = now - dt.timedelta(days=1), _end_of(authority)
    draft = x509.CertificateRevocationListBuilder(authority.subject, *span, [], list(entries.values()))
    draft = draft.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    draft = draft.add_extension(x509.CRLNumber(len(entries)), critical=False)
    lists = [*(one for one in _lists(directory) if one not in own), draft.sign(signer, hashes.SHA256())]
    kept = REVOCATION_LIST.sub(b"", plain_pem(path)).rstrip() + b"\n"
    replace_file(path, kept + b"".join(one.public_bytes(Encoding.PEM) for one in lists))


def self_signed() -> tuple[bytes, bytes]:
    """Return a certificate without an authority, and its key, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _draft("port", key, _AUTHORITY_DAY_COUNT).sign(key, hashes.SHA256())
    return certificate.public_bytes(Encoding.PEM), key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _signer(directory: Path) -> ec.EllipticCurvePrivateKey:
    key = _read_key(directory / "ca.key")
    if not any(one.public_key() == key.public_key() for one in _certificates(directory / "ca.pem")):
        raise UsageError(f"{directory}/ca.key does not belong to ca.pem; copy the key of the current authority there")
    return key


def _end_of(certificate: x509.Certificate) -> dt.datetime:
    end: dt.datetime | None = getattr(certificate, "not_valid_after_utc", None)  # since version 42
    return end or certificate.not_valid_after.replace(tzinfo=dt.UTC)


def _require_unexpired(directory: Path, signer: ec.EllipticCurvePrivateKey) -> None:
    end = max(_end_of(one) for one in _certificates(directory / "ca.pem") if one.public_key() == signer.public_key())
    if end < dt.datetime.now(dt.UTC):  # noqa: TID251
        raise UsageError(
            f"the authority in {directory} expired on {end:%Y-%m-%d}, so its certificates are refused; "
            "create a new one in an empty directory, and replace the files of all nodes and clients"
        )


def _lists(directory: Path) -> list[x509.CertificateRevocationList]:
    return [x509.load_der_x509_crl(data) for data in revocation_lists(directory / "ca.pem")]


def _certificates(path: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(plain_pem(path))
    except FileNotFoundError, ValueError:
        return []


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _draft(name: str, key: ec.EllipticCurvePrivateKey, day_count: int) -> x509.CertificateBuilder:
    now = dt.datetime.now(dt.UTC)  # noqa: TID251  (certificates use wall time)
    issuer, subject = (x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, one)]) for one in (_AUTHORITY, name))
    return (
        x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=1))
        .not_valid_after(now + dt.timedelta(days=day_count))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _sign(draft: x509.CertificateBuilder, signer: ec.EllipticCurvePrivateKey, path: Path) -> None:
    # The identifier tells two authorities with the same name apart, while one replaces the other.
    draft = draft.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    replace_file(path, draft.sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM))


def _new_key(path: Path) -> ec.EllipticCurvePrivateKey:
    key = ec.generate_private_key(ec.SECP256R1())
    write_secret(path, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode())
    return key


def _read_key(path: Path) -> ec.EllipticCurvePrivateKey:
    try:
        key = load_pem_private_key(plain_pem(path), None)
    except FileNotFoundError, ValueError, TypeError:
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise UsageError(f"{path} is missing or not a key of `quorate security certs`; use an empty directory")
    return key
