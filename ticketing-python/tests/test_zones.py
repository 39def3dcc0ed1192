"""A number that depends on a zone needs an explicit one, and is then the same as in the CLI."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import zoneinfo
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone, tzinfo
from importlib import resources
from unittest import mock

import pytz
from dateutil import tz
from support import PROGRAM
from test_once import DONE, RAN, WAIT, OnceTest, fail, token
from test_vectors import local_zone

from ticketing_client import AsyncClient, InvalidJob
from ticketing_client._periods import Period

SUMMER = 1_751_400_000  # 2025-07-01 20:00 UTC
PERIOD = 3601  # depends on the zone, and shows every difference of over an hour
NAIVE = datetime(2025, 7, 1, 9, 30)
ADVICE = "needs a time zone: pass zone, the same on every host. An existing job keeps its numbers only with the zone"
# The checkpoints that 0.2.0 records without `zone`: the host's zone, the period, `at` and the number.
RECORDED = (
    ("UTC", 86400, SUMMER, 1_751_328_000),
    ("Asia/Kolkata", 86400, SUMMER, 1_751_414_400),
    ("Europe/Berlin", 7200, 1_761_438_600, 1_761_444_000),  # just before the clocks go back
    ("America/New_York", 604_800, SUMMER, 1_751_241_600),
    ("America/New_York", 60, NAIVE, 1_751_376_600),
)


def number(zone, at=SUMMER, period: int = PERIOD) -> int:
    return Period.check(period, zone).number(at)


def expected(hours: int) -> int:
    return (SUMMER + 1 + hours * 3600) // PERIOD * PERIOD


@contextmanager
def without_system_zones(has_package: bool) -> Iterator[None]:
    hidden = [] if has_package else [name for name in ("tzdata", *sys.modules) if name.startswith("tzdata")]
    zoneinfo.reset_tzpath([])
    zoneinfo.ZoneInfo.clear_cache()
    try:
        with mock.patch.dict(sys.modules, dict.fromkeys(hidden)):
            yield
    finally:
        zoneinfo.reset_tzpath()


class Zones(OnceTest):
    def test_zone_of_this_host_is_refused(self) -> None:
        with resources.files("tzdata.zoneinfo").joinpath("UTC").open("rb") as file:
            loaded = zoneinfo.ZoneInfo.from_file(file, key="localtime")
        for zone in ("localtime", "LocalTime", loaded):
            self.assertRaisesRegex(InvalidJob, "can differ between hosts", number, zone)

    def test_long_period_without_a_zone_is_refused_before_any_request(self) -> None:
        address = self.dead_address()
        async_client = AsyncClient(address)
        self.addCleanup(lambda: asyncio.run(async_client.close()))
        for client in (self.client(address), async_client):
            with local_zone("UTC"):
                self.assertRaisesRegex(InvalidJob, f"over an hour {ADVICE}", client.once_per, "k", PERIOD)
                for at in (None, SUMMER, NAIVE.replace(tzinfo=timezone.utc)):
                    self.assertRaisesRegex(InvalidJob, ADVICE, client.once_per, "k", PERIOD, fail, at=at)

    def test_naive_time_without_a_zone_is_refused_before_any_request(self) -> None:
        async def main() -> None:
            async with AsyncClient(address) as client:
                await client.once_per("k", 60, fail, at=NAIVE)

        address = self.dead_address()
        self.assertRaisesRegex(InvalidJob, f"naive .* {ADVICE}", self.client(address).once_per, "k", 60, fail, at=NAIVE)
        self.assertRaisesRegex(InvalidJob, f"naive .* {ADVICE}", asyncio.run, main())

    def test_local_zone_has_no_effect(self) -> None:
        for value in ("Asia/Kolkata", "Mars/Olympus"):
            with local_zone(value):
                self.assertEqual(number(None, period=3600), SUMMER)
                self.assertEqual(number("Asia/Tokyo"), expected(9))
                self.assertEqual(number("UTC", NAIVE, 60), NAIVE.replace(tzinfo=timezone.utc).timestamp())

    def test_zone_of_the_hosts_keeps_the_numbers_of_0_2_0(self) -> None:
        self.jobs = self.client(self.serve("--state-dir", str(self.files / "upgraded")))
        for zone, period, at, recorded in RECORDED:
            key = f"{zone}/{period}"
            later = at + (timedelta(seconds=2 * period) if at is NAIVE else 2 * period)
            with self.subTest(key):
                self.jobs.once(key, recorded, token, **WAIT)
                result = self.jobs.once_per(key, period, fail, at=at, zone=zone, **WAIT)
                self.assertEqual((result.status, result.number), (DONE, recorded))
                self.assertIs(self.jobs.once_per(key, period, token, at=later, zone=zone, **WAIT).status, RAN)

    def test_each_name_agrees_with_the_cli(self) -> None:
        command = f"run -s {self.address} --secret-file {self.secret} --once-per {PERIOD}s --at {SUMMER}"
        for zone, hours in (("America/New_York", -4), ("UTC", 0), ("Etc/GMT-2", 2), ("Asia/Tokyo", 9)):  # numbers rise
            with self.subTest(zone):
                subprocess.run([PROGRAM, *command.split(), "--zone", zone, "k", "--", "true"], check=True)
                result = self.jobs.once_per("k", PERIOD, fail, at=SUMMER, zone=zone, **WAIT)
                self.assertEqual((result.status, result.checkpoint.number), (DONE, result.number))
                self.assertEqual(result.number, expected(hours))

    def test_abbreviation_that_is_no_iana_name_is_an_error(self) -> None:
        for name in ("BST", "IST", "PST", "CEST", ""):
            self.assertRaisesRegex(InvalidJob, f"unknown zone '{name}'", number, name)
        self.assertEqual(number("CET"), expected(2))

    def test_without_tzdata_only_utc_works(self) -> None:
        with without_system_zones(has_package=False):
            self.assertRaisesRegex(InvalidJob, "'US/Eastern'.*install tzdata.*tzdata-legacy", number, "US/Eastern")
            self.assertEqual({number(zone) for zone in ("UTC", "utc", "Etc/UTC", timezone.utc)}, {expected(0)})

    def test_tzdata_package_replaces_the_system_files(self) -> None:
        with without_system_zones(has_package=True):
            self.assertEqual(number("Asia/Tokyo"), expected(9))

    def test_each_library_gives_the_same_number(self) -> None:
        name = "Europe/Berlin"
        reference = zoneinfo.ZoneInfo(name)
        # An ordinary midnight, a skipped time, and both passes of a repeated one.
        repeated = datetime(2025, 10, 26, 2, 30)
        times = (datetime(2025, 1, 2), datetime(2025, 3, 30, 2, 30), repeated, repeated.replace(fold=1))
        with local_zone(name):
            for zone in (name, reference, pytz.timezone(name), tz.gettz(name), tz.tzlocal()):
                self.assertEqual(number(zone), expected(2), zone)
                for at in times:
                    aware = at.replace(tzinfo=reference)
                    self.assertEqual({number(zone, at, 60), number(zone, aware, 60)}, {aware.timestamp()}, (zone, at))
        for zone in (timezone(timedelta(hours=2)), pytz.FixedOffset(120), tz.tzoffset(None, 7200)):
            self.assertEqual(number(zone), expected(2))

    def test_misused_tzinfo_is_an_error(self) -> None:
        at = datetime(2025, 7, 1, tzinfo=pytz.timezone("Asia/Tokyo"))  # 19 minutes early, on the previous day
        self.assertRaisesRegex(InvalidJob, "localize", number, "Asia/Tokyo", at, 86400)
        self.assertRaisesRegex(InvalidJob, "no UTC offset", number, tzinfo())
