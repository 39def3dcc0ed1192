"""The numbering of periods for `once_per` (ON-5, ON-6)."""

from __future__ import annotations

import time as clock
from datetime import datetime, tzinfo
from typing import NamedTuple

from ._frames import MAX_NUMBER
from ._results import InvalidJob
from ._terms import Duration, seconds, wrong_type
from ._zones import check_not_local, instant_of, missing_zone, named_zone, offset

MICROS = 1_000_000
HOUR = 3600
WEEK = 7 * 86400
FIRST_MONDAY = 4 * 86400
CLOCK_TOLERANCE = 60


def time() -> float:
    """Looks the function up at each call. One that was imported during a test's patch would stay fake."""
    return clock.time()


class Period(NamedTuple):
    length: int  # in seconds
    zone: tzinfo | None  # required for a period of over an hour

    @classmethod
    def check(cls, period: Duration, zone: str | tzinfo | None) -> Period:
        length = seconds("period", period)
        if not 1 <= length <= MAX_NUMBER or length % 1:
            raise InvalidJob(f"period is {length!r} s; it must be a whole number of seconds, and at least 1")
        if zone is not None:
            check_not_local(zone)
        if isinstance(zone, str):
            zone = named_zone(zone)
        elif not (zone is None or isinstance(zone, tzinfo)):
            raise wrong_type("zone", "a str or a tzinfo", zone)
        if zone is None and length > HOUR:
            raise missing_zone("a period of over an hour")
        return cls(int(length), zone)

    def number(self, at: datetime | float | None) -> int:
        """Returns the number of the period that contains the scheduled time `at`, or else the current time."""
        if not (at is None or isinstance(at, (datetime, int, float))):
            raise wrong_type("at", "a datetime or seconds since the Unix epoch", at)
        try:
            instant = time() if at is None else self._instant(at)
            margin = min(self.length * MICROS // 10, MICROS)
            wall = self._wall_clock((round(instant * MICROS) + margin) // MICROS)
        except InvalidJob:
            raise
        except (ValueError, OverflowError, OSError):
            raise InvalidJob(f"at is {at}; it must be a datetime or seconds since the Unix epoch") from None
        number = wall - (wall - (0 if self.length % WEEK else FIRST_MONDAY)) % self.length
        if number < 1:
            raise InvalidJob(f"the period of {self.length} s does not start after 1970-01-01; check period and at")
        if at is not None and number > self.highest():
            raise InvalidJob(f"at is {at}, which is over a period ahead of this host's clock; check the time and zone")
        return number

    def highest(self) -> int:
        """Returns the highest checkpoint that a host with a correct clock can have set by now."""
        return self._wall_clock(int(time())) + self.length + CLOCK_TOLERANCE

    def _instant(self, at: datetime | float) -> float:
        if not isinstance(at, datetime):
            return at
        if at.utcoffset() is not None:
            if at.tzname() == "LMT":
                raise InvalidJob(f"at is {at}, in local mean time; with pytz, use zone.localize() instead of tzinfo=")
            return at.timestamp()
        if self.zone is None:
            raise missing_zone("a naive datetime as at")
        return instant_of(at, self.zone)

    def _wall_clock(self, instant: int) -> int:
        return instant if self.zone is None or self.length <= HOUR else instant + offset(self.zone, instant)
