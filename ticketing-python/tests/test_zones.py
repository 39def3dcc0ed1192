"""A zone gives the same number as in the CLI, or an error. It never silently becomes UTC."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
import zoneinfo
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone, tzinfo
from pathlib import Path
from unittest import mock

import pytz
from dateutil import tz
from support import PROGRAM
from test_once import DONE, WAIT, OnceTest, fail
from test_vectors import local_zone

from ticketing_client import InvalidJob
from ticketing_client._periods import Period

SYSTEM = Path("/usr/share/zoneinfo")
SUMMER = 1_751_400_000  # 2025-07-01 20:00 UTC
PERIOD = 3601  # depends on the zone, and shows every difference of over an hour


def number(zone=None, at=SUMMER, period: int = PERIOD) -> int:
    return Period.check(period, zone).number(at)


def expected(hours: int) -> int:
    return (SUMMER + 1 + hours * 3600) // PERIOD * PERIOD


class Zones(OnceTest):
    @contextmanager
    def without_system_zones(self, variable: str, has_package: bool = False) -> Iterator[None]:
        hidden = [] if has_package else [name for name in ("tzdata", *sys.modules) if name.startswith("tzdata")]
        zoneinfo.reset_tzpath([])
        zoneinfo.ZoneInfo.clear_cache()
        try:
            with (
                mock.patch.dict(sys.modules, dict.fromkeys(hidden)),
                mock.patch.dict(os.environ, TZDIR=str(self.files)),
                local_zone("UTC0"),  # the C library keeps a file that it has loaded
                local_zone(variable),
            ):
                yield
        finally:
            zoneinfo.reset_tzpath()
            time.tzset()

    def test_each_form_of_the_variable_agrees_with_the_cli(self) -> None:
        copy = shutil.copy(SYSTEM / "Asia/Tokyo", self.files)
        forms = {
            9: ["Asia/Tokyo", ":Asia/Tokyo", f"{SYSTEM}/Asia/Tokyo", f":{copy}", copy, "/gone/zoneinfo/Asia/Tokyo"],
            2: ["CET-1CEST,M3.5.0,M10.5.0/3", "CET-1CEST-2,J60/2:00,300", "<+02>-2", "EET-2", "Etc/GMT-2"],
            0: ["", "UTC", "utc", ":UTC", "Etc/UTC", "UTC0", "GMT"],
            -4: ["EST5EDT", "UTC+4"],
        }
        command = f"run -s {self.address} --secret-file {self.secret} --once-per {PERIOD}s --at {SUMMER} k -- true"
        for hours, values in sorted(forms.items()):  # the numbers rise
            for value in values:
                with self.subTest(value), local_zone(value):
                    subprocess.run([PROGRAM, *command.split()], check=True)
                    result = self.jobs.once_per("k", PERIOD, fail, at=SUMMER, **WAIT)
                    self.assertEqual((result.status, result.checkpoint.number), (DONE, result.number))
                    self.assertEqual(result.number, expected(hours))

    def test_unusable_variable_is_an_error_only_where_the_number_depends_on_it(self) -> None:
        (self.files / "cut").write_bytes((SYSTEM / "Asia/Tokyo").read_bytes()[:100])
        for value in (
            "Mars/Olympus",
            "JST",
            "BST",
            "Asia",
            "+09:00",
            "Asia/Tokyo ",
            "CET-1CEST",
            str(self.files / "cut"),
        ):
            with self.subTest(value), local_zone(value):
                self.assertRaisesRegex(InvalidJob, "local zone .* from TZ", self.jobs.once_per("k", 86400)(fail))
                self.assertRaisesRegex(InvalidJob, "local zone", number, at=datetime(2025, 7, 1), period=60)
                self.assertEqual((number(period=3600), number("Asia/Tokyo")), (SUMMER, expected(9)))

    def test_abbreviation_that_is_no_iana_name_is_an_error(self) -> None:
        for name in ("BST", "IST", "PST", "CEST"):
            self.assertRaisesRegex(InvalidJob, f"unknown zone '{name}'", number, name)
        self.assertEqual(number("CET"), expected(2))

    def test_without_tzdata_only_utc_and_rules_work(self) -> None:
        with self.without_system_zones("Asia/Tokyo"):
            for zone in (None, tz.tzlocal(), "Asia/Tokyo"):
                self.assertRaisesRegex(InvalidJob, "'Asia/Tokyo'.*install tzdata", number, zone)
            self.assertEqual({number(zone) for zone in ("UTC", "Etc/UTC", timezone.utc)}, {expected(0)})
        for value, hours in (("UTC", 0), (":Etc/UTC", 0), ("", 0), ("JST-9", 9)):
            with self.without_system_zones(value):
                self.assertEqual(number(), expected(hours))

    def test_tzdata_package_replaces_the_system_files(self) -> None:
        with self.without_system_zones("Asia/Tokyo", has_package=True):
            self.assertEqual(number(), expected(9))

    def test_variable_applies_without_tzset(self) -> None:
        for value in ("Asia/Tokyo", "JST-9"):
            with local_zone("UTC0"), mock.patch.dict(os.environ, TZ=value):
                self.assertEqual(number(), expected(9))

    def test_naive_time_is_refused_if_the_process_uses_another_zone(self) -> None:
        with local_zone("UTC0"), mock.patch.dict(os.environ, TZ="Asia/Tokyo"):
            self.assertRaisesRegex(InvalidJob, "aware time", number, at=datetime(2025, 7, 1))

    def test_system_zone_must_load(self) -> None:
        link = self.files / "localtime"
        with self.without_system_zones("UTC0"), mock.patch("ticketing_client._zones.LOCALTIME", link):
            del os.environ["TZ"]
            self.assertEqual(number(), expected(0))
            for target, hours in ((SYSTEM / "Asia/Tokyo", 9), ("/gone/zoneinfo/Etc/UTC", 0)):
                link.symlink_to(target)
                self.assertEqual(number(), expected(hours))
                link.unlink()
            for target in ("/gone/zoneinfo/Asia/Tokyo", self.secret):
                link.symlink_to(target)
                self.assertRaisesRegex(InvalidJob, "local zone .* from .*localtime", number)
                link.unlink()

    def test_each_library_gives_the_same_number(self) -> None:
        name = "Europe/Berlin"
        reference = zoneinfo.ZoneInfo(name)
        # An ordinary midnight, a skipped time, and both passes of a repeated one.
        repeated = datetime(2025, 10, 26, 2, 30)
        times = (datetime(2025, 1, 2), datetime(2025, 3, 30, 2, 30), repeated, repeated.replace(fold=1))
        with local_zone(name):
            for zone in (None, name, reference, pytz.timezone(name), tz.gettz(name), tz.tzlocal()):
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
