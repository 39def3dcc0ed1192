"""The published test vectors of the extended protocol."""

from __future__ import annotations

import unittest
from collections import defaultdict

from support import PACKAGE

from ticketing_client._config import Config, Secret
from ticketing_client._frames import GRANT, Frame, acquire_payload, encode, release_payload, renew_payload, take_frame
from ticketing_client._requests import Link
from ticketing_client._wire import ProtocolError

NAMES = "acquired queued timed_out busy finished superseded stale released renewed not_held cancelled pong unknown"
REPLIES = dict(zip(f"{NAMES} moved error leader_changed".split(), "AQTBFUSRKNCPIMEL"))


def cases(marker: str) -> list[dict[str, str]]:
    found = []
    for block in (PACKAGE.parent / "conformance/vectors/extension.txt").read_text("utf-8").split("\n\n"):
        if f"\n{marker}" in block:
            case: dict[str, str] = defaultdict(str)
            for line in block.splitlines():
                name, _, value = line.partition(": ")
                case[name] += value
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
            self.assertEqual(link.output.decode(), case["answer"] + "\n", case["case"])

    def test_requests(self) -> None:
        raw = bytes.fromhex
        encoders = {
            ("acquire", b"A"): lambda f: acquire_payload(
                int(f["stamp"]),
                raw(f["request"]),
                *(int(f[name]) for name in ("attempt", "wait", "lease")),
                raw(f["label"]),
                tuple(map(raw, f["keys"].split(","))),
                raw(f["position"]),
            ),
            ("release", b"R"): lambda f: release_payload(int(f["token"]), raw(f["key"])),
            ("renew", b"K"): lambda f: renew_payload(
                raw(f["request"]), int(f["token"]), int(f["lease"]), raw(f["key"])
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
                data = bytearray.fromhex(case["bytes"])
                if case["end"].startswith("fatal"):
                    self.assertRaises(ProtocolError, take_frame, data[: int(case["at"])])
                    continue
                for length in range(len(data)):
                    self.assertIsNone(take_frame(data[:length]))
                frame, expected = take_frame(data), fields(case)
                self.assertEqual((frame.op, frame.id), (REPLIES[case["frame"].split()[0]], int(expected.pop("id", 0))))
                self.assertEqual((describe(frame), data), (" ".join(expected.values()), b""))


def describe(frame: Frame) -> str:
    if frame.op == "A":
        return " ".join(map(str, GRANT.unpack(frame.payload)))
    if frame.op in "SC":
        return str(int.from_bytes(frame.payload, "big"))
    return frame.payload.hex() if frame.op == "Q" else frame.payload.decode()
