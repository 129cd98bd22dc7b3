"""Encrypts backups and exported files with the keys in a key file.

    sealed = the id of a key, and a message of Cobblestone-256 (C2SP's chunked encryption, from `cryptography`)
    file   = FILE_MAGIC sealed

A key file has one key per line. The last one encrypts, and all of them decrypt. So a rotation only adds a line.
"""

import hmac
import os
import re
import secrets
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, mkstemp
from types import ModuleType
from typing import IO, BinaryIO, Final

from quorate.base.runtime import sync_directory
from quorate.base.system.operating_system import sync_file
from quorate.kernel import decode_text
from quorate.kernel.errors import Corrupt, UsageError

FILE_MAGIC: Final = b"quorate encrypted 1\n"
KEY_ID_BYTES: Final = 8
_LINE: Final = re.compile(r"quorate-key-([0-9a-f]{16})-([0-9a-f]{64})")
_HEADER: Final = "# Backups cannot be restored without these keys. Keep a copy apart from the nodes and the backups.\n"
_PIECE_BYTES: Final = 1 << 20


class KeyRing:
    """The keys in a file. Without a file it is empty and false, and can only report which key is needed."""

    def __init__(self, file: str | Path | None = None) -> None:
        self._file = file
        self._keys = {_id_of(key): key for key in _read_keys(Path(file))} if file else {}
        # The id of the key that encrypts.
        self.current = next(reversed(self._keys), "")

    def __bool__(self) -> bool:
        return bool(self._keys)

    def require(self, key_id: str, what: str) -> None:
        """Raise UsageError unless it has a key."""
        if not self._keys:
            raise UsageError(
                f"{what} is encrypted with the key {key_id}, but no key was given; name its file with --backup-key, "
                "QUORATE_BACKUP_KEY, or `key` under [backups]"
            )
        if key_id not in self._keys:
            raise UsageError(
                f"{what} is encrypted with the key {key_id}, but {self._file} has only {', '.join(self._keys)}; "
                "it is the wrong key file, or a copy from before a rotation"
            )

    def fingerprint(self, data: bytes) -> str:
        """Return a name for data that does not allow guesses of the data to be tested."""
        return hmac.digest(hmac.digest(self._keys[self.current], b"names", "sha256"), data, "sha256").hex()

    def quick_fingerprint(self, data: bytes) -> str:
        """Like `fingerprint`, with other names. It takes a fraction of the time where SHA-256 has no instructions.

        GMAC with a fixed nonce is a universal hash, and the HMAC keeps its value secret. So without the key, two blocks
        of 4 MiB get the same name with a chance of 2**-110. Source: Boneh and Shoup, "A Graduate Course in Applied
        Cryptography", the composition PRF(UHF).
        """
        _cobblestone()  # reports a missing package
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        key = self._keys[self.current]
        tag = AESGCM(hmac.digest(key, b"universal hash", "sha256")).encrypt(bytes(12), b"", data)
        return hmac.digest(hmac.digest(key, b"quick names", "sha256"), tag, "sha256").hex()

    def seal(self, pieces: Iterable[bytes], context: bytes) -> Iterator[bytes]:
        """Encrypt a message, which only the same context decrypts."""
        encryptor = _cobblestone().Cobblestone256Encryptor(self._cipher_key(self.current), context)
        yield bytes.fromhex(self.current)
        yield from map(encryptor.update, pieces)
        yield encryptor.finalize()

    def unseal(self, source: IO[bytes], context: bytes, what: str) -> Iterator[bytes]:
        """Decrypt a message. Raise Corrupt, at its end at the latest, if it was changed or cut."""
        damage = Corrupt(f"{what} cannot be decrypted, because it is damaged, truncated or altered")
        if len(key_id := source.read(KEY_ID_BYTES)) < KEY_ID_BYTES:
            raise damage
        self.require(key_id.hex(), what)
        decryptor = _cobblestone().Cobblestone256Decryptor(self._cipher_key(key_id.hex()), context)
        from cryptography.exceptions import InvalidTag

        try:
            yield from map(decryptor.update, _pieces(source))
            yield decryptor.finalize()
        except InvalidTag:
            raise damage from None

    def _cipher_key(self, key_id: str) -> bytes:
        return hmac.digest(self._keys[key_id], b"cipher", "sha256")


def _cobblestone() -> ModuleType:
    try:
        from cryptography import cobblestone
    except ImportError as cause:
        raise UsageError("encryption needs cryptography 50 or later: pip install 'cryptography>=50'") from cause
    return cobblestone


def _id_of(key: bytes) -> str:
    return hmac.digest(key, b"id", "sha256")[:KEY_ID_BYTES].hex()


def _pieces(source: IO[bytes]) -> Iterator[bytes]:
    return iter(partial(source.read, _PIECE_BYTES), b"")


def _read_keys(file: Path) -> list[bytes]:
    if _LINE.search(str(file)):  # other errors would show it
        raise UsageError("give the path of the key file, not the key itself")
    try:
        text = decode_text(file.read_bytes(), str(file))
    except OSError as cause:
        raise UsageError(f"the key file {file} cannot be read: {cause.strerror}") from cause
    keys = []
    for number, line in enumerate(text.splitlines(), 1):
        if word := line.partition("#")[0].strip().lower():
            if not (found := _LINE.fullmatch(word)) or _id_of(bytes.fromhex(found[2])) != found[1]:
                raise UsageError(
                    f"{file}, line {number}: this is not a key from `quorate backup key`, or it has a typo"
                )
            keys.append(bytes.fromhex(found[2]))
    if not keys:
        raise UsageError(f"the key file {file} has no key")
    return keys


def add_key(file: Path) -> str:
    """Create a key file, or add a new key to it; return the id of the key."""
    file, key, text = file.resolve(), secrets.token_bytes(32), _HEADER
    if old := file.stat() if file.exists() else None:
        _read_keys(file)
        text = decode_text(file.read_bytes(), str(file))
    with created(file, replaces=True) as target:
        target.write(f"{text.rstrip()}\nquorate-key-{_id_of(key)}-{key.hex()}\n".encode())
        if old:  # a node of another user must still read it
            os.fchmod(target.fileno(), old.st_mode)
            with suppress(PermissionError):
                os.fchown(target.fileno(), old.st_uid, old.st_gid)
    return _id_of(key)


@contextmanager
def created(file: Path, *, replaces: bool = False) -> Iterator[BinaryIO]:
    """Open a new file that gets its name only when it is complete and durable."""
    if file.exists() and not (replaces and file.is_file()):
        raise UsageError(f"{file} already exists; nothing was written")
    descriptor, unfinished = mkstemp(".partial", file.name + ".", file.parent)
    try:
        with open(descriptor, "wb") as target:
            yield target
            target.flush()
            sync_file(descriptor)
        os.replace(unfinished, file)
    finally:
        Path(unfinished).unlink(missing_ok=True)
    sync_directory(file.parent)


@contextmanager
def encrypting(file: Path, keys: KeyRing | None, *, replaces: bool = False) -> Iterator[Path]:
    """Yield the path to write. With keys, that is a private temporary file, which is then encrypted into `file`."""
    if keys is None:
        yield file
        return
    if not keys:
        raise UsageError("--encrypt needs --backup-key or QUORATE_BACKUP_KEY; `quorate backup key FILE` writes a key")
    with created(file, replaces=replaces) as target, TemporaryDirectory(prefix="quorate-export-") as scratch:
        yield (plain := Path(scratch, file.name))
        with plain.open("rb") as source:
            target.writelines(encrypted(_pieces(source), keys))


def encrypted(pieces: Iterable[bytes], keys: KeyRing) -> Iterator[bytes]:
    """Yield the content of an encrypted file."""
    yield FILE_MAGIC
    yield from keys.seal(pieces, FILE_MAGIC)


def decrypt_file(file: Path, plain: Path, keys: KeyRing) -> None:
    """Write the content of an encrypted file to a new one. An error leaves no file."""
    with file.open("rb") as source, created(plain) as target:
        if source.read(len(FILE_MAGIC)) != FILE_MAGIC:
            raise UsageError(f"{file} was not written with --encrypt")
        target.writelines(keys.unseal(source, FILE_MAGIC, str(file)))


@contextmanager
def decrypted(file: Path, keys: KeyRing | str | Path | None) -> Iterator[Path]:
    """Yield the path to read: the file, or a private temporary copy if it is encrypted."""
    start = b""
    with suppress(OSError):  # the reader of the file reports it
        if file.is_file():
            with file.open("rb") as source:
                start = source.read(len(FILE_MAGIC))
    if start != FILE_MAGIC:
        yield file
        return
    with TemporaryDirectory(prefix="quorate-import-") as scratch:
        decrypt_file(file, plain := Path(scratch, file.name), keys if isinstance(keys, KeyRing) else KeyRing(keys))
        yield plain
