"""The published test vectors of the extended protocol, and of sharing and watching."""

from __future__ import annotations

import unittest
from collections import defaultdict

from support import PACKAGE

from ticketing_client import Holder
from ticketing_client._config import Config, Secret
from ticketing_client._frames import (
    EXTENDED,
    GRANT,
    SHARING,
    Frame,
    acquire_payload,
    acquire_request,
    encode,
    query_payload,
    release_payload,
    renew_payload,
    take_frame,
)
from ticketing_client._requests import Link
from ticketing_client._wire import ProtocolError

NAMES = "acquired queued timed_out busy finished superseded stale released renewed not_held cancelled pong unknown"
REPLIES = dict(zip(f"{NAMES} moved error leader_changed acquired_slot blocked holders".split(), "AQTBFUSRKNCPIMELATO"))


def cases(marker: str) -> list[dict[str, str]]:
    found = []
    for file, selected in (("extension.txt", EXTENDED), ("sharing.txt", SHARING)):
        for block in (PACKAGE.parent / "conformance/vectors" / file).read_text("utf-8").split("\n\n"):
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
            # The answers in extension.txt are those of a client that knows only bit 0.
            mask = {0: " AB", 4: " AF", 8: " AJ", 12: " AN"}[int(case["offered"]) & 12]
            expected = case["answer"].replace(" AB", mask)
            self.assertEqual(link.output.decode(), expected + "\n", case["case"])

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
                self.assertEqual((describe(frame), data), (" ".join(expected.values()), b""))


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
    if frame.op == "A":
        return " ".join(map(str, GRANT.unpack(frame.payload))) + (f" {frame.slot}" if frame.slot else "")
    if frame.op in "SC":
        return str(int.from_bytes(frame.payload, "big"))
    return frame.payload.hex() if frame.op == "Q" else frame.payload.decode()
