"""Time zones for `once_per`. The caller names the zone, because no host can see the local zones of the others."""

from __future__ import annotations

import re
from datetime import datetime, timezone, tzinfo

from ._results import InvalidJob

DAY = 86400

_UTC = r"(?i)(Etc/)?(UTC|UCT|Universal|Zulu|Greenwich|GMT([+-]?0)?)"


def named_zone(name: str) -> tzinfo:
    if re.fullmatch(_UTC, name):  # needs no zone files
        return timezone.utc
    from zoneinfo import ZoneInfo  # slow to import, and rarely needed

    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise InvalidJob(
            f"unknown zone {name!r}; use an IANA name such as 'Europe/Berlin'. If it is one, install tzdata. "
            "Debian has older names such as 'US/Eastern' only in tzdata-legacy"
        ) from None


def check_not_local(zone: str | tzinfo) -> None:
    """Refuses Debian's link to the host's own zone, by its name or as a zone of `zoneinfo` or pytz."""
    name = zone if isinstance(zone, str) else getattr(zone, "key", None) or getattr(zone, "zone", None)
    if isinstance(name, str) and name.lower() == "localtime":
        raise InvalidJob(
            f"the zone {name!r} can differ between hosts, which would repeat or skip the job; "
            "use an IANA name such as 'Europe/Berlin'"
        )


def missing_zone(subject: str) -> InvalidJob:
    return InvalidJob(
        f"{subject} needs a time zone: pass zone, the same on every host. An existing job keeps its numbers only with "
        "the zone that its hosts have used. For a new job, use the scheduler's zone for a cron trigger, and UTC for an "
        "interval"
    )


def offset(zone: tzinfo, instant: float) -> int:
    """Returns the UTC offset in seconds at a Unix time."""
    moment = datetime.fromtimestamp(instant, timezone.utc)
    try:
        difference = moment.astimezone(zone).utcoffset()
    except (ValueError, NotImplementedError) as error:
        raise InvalidJob(f"zone {zone!r} has no UTC offset at {moment}: {error}") from None
    return int(difference.total_seconds()) if difference else 0


def instant_of(naive: datetime, zone: tzinfo) -> float:
    """Returns the Unix time of a local time, as in PEP 495. Attaching a pytz zone would give the offset of 1900."""
    wall = naive.replace(tzinfo=timezone.utc).timestamp()
    offsets = [offset(zone, wall - DAY), offset(zone, wall + DAY)]
    if naive.fold:
        offsets.reverse()
    valid = [seconds for seconds in offsets if offset(zone, wall - seconds) == seconds]
    return wall - (valid or offsets)[0]
