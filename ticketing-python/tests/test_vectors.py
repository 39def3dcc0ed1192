"""The published test vectors of the extended protocol and its features, and of periods."""

from __future__ import annotations

import json
import os
import time
import unittest
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from unittest import mock

from support import PACKAGE

from ticketing_client import Holder, InvalidJob
from ticketing_client._config import Config, Secret
from ticketing_client._frames import (
    CHECKPOINTS,
    EXTENDED,
    GRANT,
    JOBS,
    SHARING,
    Frame,
    Result,
    acquire_payload,
    acquire_request,
    advance_payload,
    encode,
    query_payload,
    release_payload,
    renew_payload,
    report_payload,
    take_frame,
)
from ticketing_client._periods import Period
from ticketing_client._requests import Link
from ticketing_client._terms import Terms
from ticketing_client._wire import ProtocolError

NAMES = "acquired queued timed_out busy finished superseded stale released renewed not_held cancelled pong unknown"
NAMES += " moved error leader_changed acquired_slot blocked holders checkpoint job"
REPLIES = dict(zip(NAMES.split(), "AQTBFUSRKNCPIMELATOVJ"))
VECTORS = PACKAGE.parent / "conformance/vectors"
FILES = {"extension.txt": EXTENDED, "sharing.txt": SHARING, "checkpoints.txt": CHECKPOINTS, "jobs.txt": JOBS}


def cases(marker: str) -> list[dict[str, str]]:
    found = []
    for file, selected in FILES.items():
        for block in (VECTORS / file).read_text("utf-8").split("\n\n"):
            if f"\n{marker}" in block:
                case: dict[str, str] = defaultdict(str)
                for line in block.splitlines():
                    name, _, value = line.partition(": ")
                    case[name] += value
                case.setdefault("selected", str(selected))
                found.append(case)
    assert found, marker
    return found


def fields(case: dict[str, str]) -> dict[str, str]:
    return dict(field.split("=") for field in case["frame"].split()[1:])


class Vectors(unittest.TestCase):
    def test_negotiation(self) -> None:
        for case in cases("offered:"):
            link = Link("a:1", "a", 1, 0)
            link.receive(bytes.fromhex(case["bytes"]))
            link.greet(0, Config([], Secret(bytes.fromhex(case["secret"]))))
            # The answers in each file are those of a client that knows only bit 0 and that file's feature.
            digest, _, is_extended = case["answer"].partition(" ")
            offered = int(case["offered"])
            mask = "AC"[offered >> 7 & 1] + "BFJNRVZd"[offered >> 2 & 7]
            self.assertEqual(link.output.decode(), f"{digest} {mask}\n" if is_extended else f"{digest}\n", case["case"])

    def test_requests(self) -> None:
        raw = bytes.fromhex

        def acquire(f: dict[str, str]) -> bytes:
            return acquire_payload(
                int(f["stamp"]),
                raw(f["request"]),
                *(int(f[name]) for name in ("attempt", "wait", "lease")),
                raw(f["label"]),
                tuple(map(raw, f["keys"].split(","))),
                raw(f["position"]),
            )

        def limited(f: dict[str, str]) -> bytes:
            op, payload = acquire_request(int(f["limit"]), acquire(f))
            self.assertEqual(op, b"A" if f["limit"] == "1" else b"G")
            return b"\0\1" + payload if op == b"A" else payload

        def stop(f: dict[str, str]) -> bytes:
            link = Link("a:1", "a", 1, 0)
            link.stop_query(int(f["query"]))
            self.assertEqual(link.output[:1], b"X")
            return bytes(link.output[11:])

        encoders = {
            ("acquire", b"A"): acquire,
            ("acquire_limited", b"G"): limited,
            ("query", b"O"): lambda f: query_payload(int(f["wait"]), raw(f["key"]), raw(f["version"])),
            ("stop", b"X"): stop,
            ("release", b"R"): lambda f: release_payload(int(f["token"]), raw(f["key"])),
            ("renew", b"K"): lambda f: renew_payload(
                raw(f["request"]), int(f["token"]), int(f["lease"]), raw(f["key"])
            ),
            ("advance", b"V"): lambda f: advance_payload(
                raw(f["request"]), int(f["token"]), int(f["number"]), int(f["time"]), raw(f["key"])
            ),
            ("report", b"J"): lambda f: report_payload(
                raw(f["request"]),
                int(f["token"]),
                Result(int(f["result"])),
                *(int(f[name]) for name in ("number", "time", "due")),
                raw(f["key"]),
                raw(f["reason"]),
            ),
            ("cancel", b"C"): lambda f: raw(f["request"]),
            ("ping", b"P"): lambda _: b"",
        }
        for (name, op), payload in encoders.items():
            for case in cases(f"frame: {name} "):
                if not case["frame"].startswith("refused"):
                    given = fields(case)
                    self.assertEqual(encode(op, int(given["id"]), payload(given)).hex(), case["bytes"], case["case"])

    def test_replies(self) -> None:
        for case in cases("side: server"):
            with self.subTest(case["case"]):
                data, features = bytearray.fromhex(case["bytes"]), int(case["selected"])
                if case["end"].startswith("fatal"):
                    self.assertRaises(ProtocolError, take_frame, data[: int(case["at"])], features)
                    continue
                for length in range(len(data)):
                    self.assertIsNone(take_frame(data[:length], features))
                frame, expected = take_frame(data, features), fields(case)
                self.assertEqual((frame.op, frame.id), (REPLIES[case["frame"].split()[0]], int(expected.pop("id", 0))))
                if frame.op == "J":  # the client validates the other fields, but has no use for them
                    expected = {name: expected[name] for name in ("number", "token", "time", "label")}
                self.assertEqual((describe(frame), data), (" ".join(expected.values()), b""))

    def test_key_sets(self) -> None:
        vectors = json.loads((VECTORS / "keys.json").read_text("utf-8").replace("MALFORMED", "\\ud800"))
        self.assertTrue(vectors)
        for vector in vectors:
            terms = (vector["keys"], 0, 0, 30, 1, False, None, True, None, False, None, vector["shared"])
            with self.subTest(vector["name"]):
                if "error" in vector:
                    self.assertRaisesRegex(ValueError, vector["error"], Terms.check, *terms)
                else:
                    self.assertEqual(len(Terms.check(*terms).keys), vector["distinct"])

    def test_periods(self) -> None:
        lines = [line.split() for line in (VECTORS / "periods.txt").read_text().splitlines() if line[:1].isalpha()]
        self.assertTrue(lines)
        for name, length, zone, clock, number, highest, text in lines:
            with self.subTest(name), mock.patch("ticketing_client._periods.time", return_value=int(clock) / 1000):
                needs_zone = int(length) > 3600
                if needs_zone:
                    self.assertRaisesRegex(InvalidJob, "needs a time zone", Period.check, int(length), None)
                for given in [zone] if needs_zone else [zone, None]:
                    with local_zone("Pacific/Chatham"):
                        period = Period.check(int(length), given)
                        self.assertEqual((period.number(None), period.highest()), (int(number), int(highest)))
                        scheduled = datetime.fromisoformat(text.replace("Z", "+00:00"))
                        self.assertEqual(period.number(scheduled), int(number))


@contextmanager
def local_zone(name: str) -> Iterator[None]:
    try:
        with mock.patch.dict(os.environ, TZ=name):
            time.tzset()
            yield
    finally:
        time.tzset()


def describe_holder(holder: Holder) -> str:
    numbers = (holder.token, holder.slot, holder.limit, round(holder.age * 1000), int(holder.renews))
    return "/".join((*map(str, numbers), holder.label.encode().hex()))


def describe(frame: Frame) -> str:
    if blocker := frame.blocker:
        holder = describe_holder(blocker.holder) if blocker.holder else ""
        return f"{blocker.key.encode().hex()} {blocker.holder_count} {blocker.waiting} {blocker.reserved:d} {holder}"
    if (state := frame.state) is not None:
        needs, holders = ",".join(key.encode().hex() for key in state.needs), map(describe_holder, state.holders)
        return f"{state.version.hex()} {state.holder_count} {state.waiting} {needs} {','.join(holders)}"
    if checkpoint := frame.checkpoint:
        return f"{checkpoint.number} {checkpoint.token} {checkpoint.time} {checkpoint.label.encode().hex()}"
    if frame.op == "A":
        return " ".join(map(str, GRANT.unpack(frame.payload))) + (f" {frame.slot}" if frame.slot else "")
    if frame.op in "SC":
        return str(int.from_bytes(frame.payload, "big"))
    return frame.payload.hex() if frame.op == "Q" else frame.payload.decode()
