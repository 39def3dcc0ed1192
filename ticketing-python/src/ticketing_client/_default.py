"""The default server of `from_env`, and the signs that it is the wrong one."""

from __future__ import annotations

import os
from pathlib import Path

from ._results import ConfigError

DEFAULT_PORT = 5225
DEFAULT_ADDRESS = f"127.0.0.1:{DEFAULT_PORT}"
SYSTEM_DIRECTORY = Path("/etc/ticketing")
_VARIABLES = ("TICKETING_URL", "TICKETING_ADMIN_SERVERS")
# The client files of `cluster init`, also where a copy of their whole directory puts them.
_FILES = ("client.toml", "client.env", "env", "client/client.toml")


class UnconfirmedDefault(str):
    """The default address, while only the server's handshake can show that it is wrong."""

    __slots__ = ()


def default_address() -> str:
    """Returns the default address. Raises `ConfigError` if a variable or file suggests other servers."""
    if sign := _find_sign():
        raise ConfigError(default_refusal(sign))
    return UnconfirmedDefault(DEFAULT_ADDRESS)


def default_refusal(sign: str) -> str:
    return (
        f"refusing the default server {DEFAULT_ADDRESS}, because {sign}; "
        "set TICKETING_SERVERS to the servers that you mean"
    )


def _find_sign() -> str | None:
    for name in _VARIABLES:
        if os.environ.get(name):
            return f"{name} is set"
    signs = (_describe(directory / name) for directory in _directories() for name in _FILES)
    return next(filter(None, signs), None)


def _describe(path: Path) -> str | None:
    try:
        path.lstat()
    except PermissionError:
        # Some ways of switching users keep the previous user's HOME, so only the system's directory counts.
        return f"{SYSTEM_DIRECTORY} exists and is not readable" if path.parent == SYSTEM_DIRECTORY else None
    except OSError:
        return None
    return f"{path} exists, which this library does not read"


def _directories() -> list[Path]:
    # Unlike `Path.home`, this does not raise for a user without a home directory.
    home = os.path.expanduser("~/.config")  # noqa: PTH111
    of_user = (Path(os.environ.get("XDG_CONFIG_HOME", "")), Path(home))
    return [*(path / "ticketing" for path in of_user if path.is_absolute()), SYSTEM_DIRECTORY]
