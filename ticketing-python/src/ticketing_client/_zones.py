"""Time zones for `once_per`. The C library silently uses UTC for a zone that it cannot load, and this module fails."""

from __future__ import annotations

import io
import os
import re
import time
from datetime import datetime, timezone, tzinfo
from pathlib import Path

from ._results import InvalidJob

DAY = 86400
LOCALTIME = Path("/etc/localtime")

_UTC = r"(?i)(Etc/)?(UTC|UCT|Universal|Zulu|Greenwich|GMT([+-]?0)?)"
# A POSIX rule, such as JST-9 or CET-1CEST,M3.5.0,M10.5.0/3.
_NAME = r"([A-Za-z]{3,}|<[A-Za-z0-9+-]{3,}>)"
_OFFSET = r"[+-]?([01]?\d|2[0-3])(:[0-5]\d){0,2}"
_CHANGE = r",(M(0?[1-9]|1[0-2])\.[1-5]\.[0-6]|J?\d{1,3})(/[+-]?\d{1,3}(:[0-5]\d){0,2})?"
_RULE = rf"{_NAME}{_OFFSET}({_NAME}({_OFFSET})?{_CHANGE}{_CHANGE})?"


def named_zone(name: str) -> tzinfo:
    if zone := _look_up(name):
        return zone
    raise InvalidJob(
        f"unknown zone {name!r}; use an IANA name such as 'Europe/Berlin', and install tzdata if it is one"
    )


def local_zone() -> tzinfo | None:
    """Returns the zone that the CLI would use here, or `None` if the C library's is certain to be that zone."""
    variable = os.environ.get("TZ")
    if variable is None:
        if not os.path.lexists(LOCALTIME):
            return None
        source = str(LOCALTIME)
        value = os.path.realpath(LOCALTIME)
        zone = _read(LOCALTIME) or _find(value)
    else:
        source = "TZ"
        value = variable.removeprefix(":")
        if re.fullmatch(_RULE, value):
            if hasattr(time, "tzset"):
                time.tzset()  # the program may have changed the variable
            return None
        zone = _find(value or "UTC")
    if zone is None:
        raise InvalidJob(f"cannot load the local zone {value!r} from {source}; correct it, install tzdata or pass zone")
    return zone


def offset(zone: tzinfo | None, instant: float) -> int:
    """Returns the UTC offset in seconds at a Unix time. `None` is the zone of the C library."""
    moment = datetime.fromtimestamp(instant, timezone.utc)
    try:
        difference = moment.astimezone(zone).utcoffset()
    except (ValueError, NotImplementedError) as error:
        raise InvalidJob(f"zone {zone!r} has no UTC offset at {moment}: {error}") from None
    return int(difference.total_seconds()) if difference else 0


def instant_of(naive: datetime, zone: tzinfo | None) -> float:
    """Returns the Unix time of a local time, as in PEP 495. Attaching a pytz zone would give the offset of 1900."""
    wall = naive.replace(tzinfo=timezone.utc).timestamp()
    offsets = [offset(zone, wall - DAY), offset(zone, wall + DAY)]
    if naive.fold:
        offsets.reverse()
    valid = [seconds for seconds in offsets if offset(zone, wall - seconds) == seconds]
    return wall - (valid or offsets)[0]


def _find(value: str) -> tzinfo | None:
    """Loads a zone by its name or path. A path into a database also works if the database is elsewhere."""
    name = value.rpartition("zoneinfo/")[2]
    directory = os.environ.get("TZDIR")
    in_directory = _read(Path(directory, name)) if directory else None
    return in_directory or _look_up(name) or _read(Path(value))


def _look_up(name: str) -> tzinfo | None:
    if re.fullmatch(_UTC, name):
        return timezone.utc
    from zoneinfo import ZoneInfo  # slow to import, and rarely needed

    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        return None


def _read(path: Path) -> tzinfo | None:
    from zoneinfo import ZoneInfo

    try:
        # Without the newline, `zoneinfo` may search a truncated file for one forever.
        return ZoneInfo.from_file(io.BytesIO(path.read_bytes() + b"\n")) if path.is_file() else None
    except Exception:  # a damaged file raises several unrelated types
        return None
