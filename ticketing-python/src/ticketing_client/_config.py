"""Client configuration from arguments, files and environment variables."""

from __future__ import annotations

import codecs
import os
import re
import ssl
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv6Address
from pathlib import Path
from typing import Any, Union

from ._default import DEFAULT_PORT, default_address
from ._results import ConfigError
from ._terms import wrong_type
from ._wire import parse_address

PathLike = Union[str, "os.PathLike[str]"]

MAX_SECRET_FILE = 4096
MAX_PEM_FILE = 4 * 1024 * 1024
_UTF16_BOMS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


class Secret:
    """The current secret, and the file to reread when a server refuses it."""

    def __init__(self, value: bytes = b"", file: Path | None = None) -> None:
        self.value = value
        self.file = file
        self.is_wanted = False  # a reread should start
        self.is_reading = False
        self.is_current = file is None  # whether a reread has found `value` unchanged

    @property
    def is_in_doubt(self) -> bool:
        """Whether a pending reread may still replace the value."""
        return self.is_wanted or self.is_reading

    def request_reread(self) -> None:
        self.is_wanted = self.file is not None

    def start_reread(self) -> bool:
        """Returns whether the driver should call `read`. There is one read at a time, because it may never end."""
        if self.is_reading or not self.is_wanted:
            return False
        self.is_wanted = False
        self.is_reading = True
        return True

    def read(self) -> bytes:
        """Blocks. Returns the current value if the file is unusable, as it may be while it is being replaced."""
        with suppress(OSError, ConfigError):
            if self.file and self.file.is_file():  # opening a pipe could block for ever
                return _read_secret(self.file)
        return self.value

    def end_reread(self, value: bytes) -> None:
        self.is_reading = False
        self.is_current = value == self.value
        self.value = value


@dataclass(frozen=True)
class Config:
    addresses: list[tuple[str, str, int]]
    secret: Secret = field(default_factory=Secret, repr=False)
    tls: ssl.SSLContext | None = None
    tls_name: str | None = None
    max_in_flight: int = 1024
    first_owner: int = 1
    base_protocol: bool = False
    is_default: bool = False  # `from_env` found no address


def check_addresses(arguments: Iterable[object]) -> list[tuple[str, str, int]]:
    """Returns the lower-case text, host and port of each distinct address."""
    found: dict[tuple[str, int], tuple[str, str, int]] = {}
    for address in _split(arguments):
        parsed = parse_address(address)
        if "://" in address:
            raise ConfigError(f"the address {address!r} is not host:port; remove the URL scheme")
        if parsed is None:
            raise ConfigError(
                f"the address {address!r} is not host:port (enclose IPv6 literals in brackets; ports are 1 to 65535)"
            )
        host, port = parsed
        found.setdefault((host.lower(), port), (address.lower(), host, port))  # CC-2
    if not found:
        raise ConfigError("no server address; pass at least one host:port, or use from_env()")
    return list(found.values())


def _split(arguments: Iterable[object]) -> Iterable[str]:
    for argument in arguments:
        if isinstance(argument, str):
            yield from filter(None, map(str.strip, argument.split(",")))
        elif isinstance(argument, (list, tuple)) and all(isinstance(each, str) for each in argument):
            yield from _split(argument)
        else:
            raise wrong_type("addresses", "'host:port' strings", argument)


def _read(name: str, file: PathLike, limit: int) -> bytes:
    if not isinstance(file, (str, bytes, os.PathLike)):
        raise wrong_type(name, "a path", file)
    with Path(os.fsdecode(file)).open("rb") as opened:
        content = opened.read(limit + 1)
    if len(content) > limit:
        raise ConfigError(f"{name} {os.fspath(file)!r} is larger than {limit} bytes; check the path")
    return content


def load_secret(secret: bytes | str, file: PathLike | None) -> Secret:
    if file is None:
        if not isinstance(secret, (bytes, str)):
            raise ConfigError(f"secret must be bytes or str, not {type(secret).__name__}")
        return Secret(secret.encode(errors="surrogateescape") if isinstance(secret, str) else secret)
    if secret:
        raise ConfigError("both secret and secret_file are set; pass only one")
    value = _read_secret(file)
    path = Path(os.fsdecode(file))
    # The program may change directory. Symbolic links stay unresolved, because a rotation may replace them.
    return Secret(value, path.absolute() if path.is_file() else None)


def _read_secret(file: PathLike) -> bytes:
    content = re.sub(rb"\r?\n\Z", b"", _read("secret_file", file, MAX_SECRET_FILE))
    if not content:
        raise ConfigError(f"secret file {os.fspath(file)!r} is empty; write the server's secret to it")
    return content


def secret_hint(secret: bytes) -> str | None:
    """Names a likely reason for a refused secret. The bytes are never changed: the server may have the same ones."""
    hints = {
        "starts with a UTF-16 byte order mark": secret.startswith(_UTF16_BOMS),
        "starts with a byte order mark (BOM)": secret.startswith(codecs.BOM_UTF8),
        "ends with a line break": secret.endswith((b"\n", b"\r")),
        "ends with whitespace": secret[-1:].isspace(),
        "starts with whitespace": secret[:1].isspace(),
        "is enclosed in quotes": len(secret) > 1 and secret[0] == secret[-1] and secret[0] in b"'\"",
    }
    return next((hint for hint, applies in hints.items() if applies), None)


def load_tls(tls: bool | ssl.SSLContext, ca: PathLike | None, name: str | None) -> ssl.SSLContext | None:
    if name is not None:
        if not isinstance(name, str):
            raise wrong_type("tls_name", "a str", name)
        if not re.fullmatch(r"([\w:-]{1,63}\.)*[\w:-]{1,63}\.?", name):
            raise ConfigError(f"tls_name {name!r} is not a DNS name or an IP address")
    # gevent replaces the class `ssl.SSLContext`, so `isinstance` would miss a context created before the patch.
    if not isinstance(tls, bool) and hasattr(tls, "wrap_bio"):
        if ca is not None:
            raise ConfigError("cannot combine tls_ca with an SSLContext; load the CA into the context")
        return tls
    if not tls and ca is None and name is None:
        return None
    # Not `create_default_context`: since Python 3.13 it rejects a CA without keyUsage, which the CLI accepts.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= getattr(ssl, "VERIFY_X509_PARTIAL_CHAIN", 0)
    if ca is None:
        context.load_default_certs()
    else:
        _load_ca(context, ca)
    return context


def _load_ca(context: ssl.SSLContext, file: PathLike) -> None:
    """Loads PEM certificates, ignoring byte order marks, indentation and non-ASCII comments."""
    content = _read("tls_ca", file, MAX_PEM_FILE)
    text = content.decode("utf-16" if content.startswith(_UTF16_BOMS) else "utf-8", "replace")
    blocks = _certificate_blocks(text)
    if not blocks:
        raise ConfigError(f"tls_ca {os.fspath(file)!r} contains no PEM certificate")
    if "\0" in text[:-1]:
        advice = "convert each file to PEM in UTF-8 before you join them"
        raise ConfigError(f"tls_ca {os.fspath(file)!r}: part of it is DER or UTF-16; {advice}")
    is_file_loaded = False
    for number, block in enumerate(blocks, 1):
        try:
            if "BEGIN TRUSTED CERTIFICATE" not in block:
                context.load_verify_locations(cadata=block)
            elif not is_file_loaded:  # OpenSSL reads this format only from a file
                context.load_verify_locations(cafile=file)
                is_file_loaded = True
        except ssl.SSLError as error:  # noqa: PERF203 - the error names the certificate
            raise ConfigError(f"tls_ca {os.fspath(file)!r}: certificate {number} is damaged ({error})") from error


def _certificate_blocks(pem: str) -> list[str]:
    """Returns the text of each certificate, including the damaged ones."""
    text = pem.replace("\ufeff", "\n").encode("ascii", "replace").decode()
    # Concatenated files may lack the line break after an END marker.
    text = re.sub(r"(?m)^[ \t]*-----END [^-\n]*-----", "\\g<0>\n\0\n", "\n".join(text.splitlines()))
    text = "".join(line.strip() + "\n" for line in text.splitlines())
    blocks = re.split(r"(?m)^(?=-----BEGIN )|\0", text)
    marker = re.compile(r"(?m)^[^#\n]*-----(BEGIN|END) [^-\n]*(CERTIFICATE|PKCS7)-----")
    return list(filter(marker.search, blocks))


def from_environment(overrides: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns the addresses and options that the CLI would use. `overrides` take precedence, like its flags."""
    options: dict[str, Any] = {} if overrides.keys() & {"secret", "secret_file"} else _secret_options()
    tls = overrides["tls"] if "tls" in overrides else _switch("TICKETING_TLS")
    if tls is not False:
        options.update(tls=bool(tls), tls_name=_variable("TICKETING_TLS_NAME"))
        if tls in (None, True):
            options["tls_ca"] = _variable("TICKETING_TLS_CA")
    servers = _variable("TICKETING_SERVERS")
    addresses = ",".join(map(_complete_address, servers.replace(",", " ").split())) if servers else default_address()
    try:
        check_addresses([addresses])
    except ConfigError as error:
        raise ConfigError(f"TICKETING_SERVERS: {error}") from None
    return addresses, {**options, **overrides}


def _complete_address(text: str) -> str:
    """Expands the CLI's short forms: a host with the default port, or a loopback port."""
    if port := re.fullmatch(r"\+?([0-9]+)", text):
        return f"127.0.0.1:{port[1]}"
    with suppress(ValueError):
        IPv6Address(text)
        return f"[{text}]:{DEFAULT_PORT}"
    with_port = f"{text}:{DEFAULT_PORT}"
    return with_port if parse_address(with_port) else text


def _secret_options() -> dict[str, Any]:
    secret = _variable("TICKETING_SECRET")
    file = _variable("TICKETING_SECRET_FILE")
    if secret and file:
        raise ConfigError("TICKETING_SECRET and TICKETING_SECRET_FILE are both set; unset one of them")
    if secret or file:
        return {"secret": os.fsencode(secret or ""), "secret_file": file}
    return {}


def _variable(name: str) -> str | None:
    value = os.environ.get(name)
    if value == "":
        raise ConfigError(f"{name} is empty; set it to a value or unset it")
    return value


def _switch(name: str) -> bool | None:
    value = _variable(name)
    if value is None:
        return None
    if value.lower() in ("true", "1", "yes", "on"):
        return True
    if value.lower() in ("false", "0", "no", "off"):
        return False
    raise ConfigError(f"{name} is {value!r}; expected true or false")
