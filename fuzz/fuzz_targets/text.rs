//! Text that users write: credentials, durations, receipts and schedules.
#![no_main]

// The CLI has no library to link.
#[path = "../../ticketing-cli/src/json.rs"]
mod json;
#[path = "../../ticketing-cli/src/receipt/line.rs"]
mod receipt;
#[path = "../../ticketing-cli/src/run/schedule.rs"]
mod schedule;

use std::sync::LazyLock;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use receipt::{Format, Receipt};
use schedule::Schedule;
use ticketing_fuzz::{Memory, Parser, run, text};
use ticketing_host::input::parse_duration;
use ticketing_program::fuzzing::credentials;
use ticketing_proto::key::KeyRef;

const MEMORY: Memory = Memory { fixed: 128 << 10, per_byte: 256 };

const PARSERS: &[Parser] = &[
    Parser { selector: b'c', check: |data| text(data, credentials), memory: MEMORY },
    Parser { selector: b'd', check: |data| text(data, duration), memory: MEMORY },
    Parser { selector: b'r', check: |data| text(data, receipt), memory: MEMORY },
    Parser { selector: b's', check: schedule, memory: MEMORY },
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| run(data, PARSERS));

/// Clocks that change by an hour, by half an hour, at midnight and never.
static ZONES: LazyLock<[TimeZone; 4]> = LazyLock::new(|| {
    [
        "EST5EDT,M3.2.0,M11.1.0",
        "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0",
        "<-04>4<-03>,M9.1.6/24,M4.1.6/24",
        "UTC0",
    ]
    .map(|rule| TimeZone::posix(rule).expect("a valid rule"))
});

/// Checks that a duration survives being written in seconds and in units, and that a number means seconds.
fn duration(text: &str) {
    let Ok(duration) = parse_duration(text) else { return };
    let (secs, nanos) = (duration.as_secs(), duration.subsec_nanos());
    let in_units = format!("{}h {}m {}.{nanos:09}s", secs / 3600, secs / 60 % 60, secs % 60);
    for written in [format!("{secs}.{nanos:09}"), in_units] {
        assert_eq!(parse_duration(&written), Ok(duration), "{written}");
    }
    if let Ok(seconds) = text.parse::<f64>() {
        assert!((duration.as_secs_f64() - seconds).abs() <= 1e-9 + seconds * 1e-12);
    }
}

/// Checks that a receipt survives every format. The first line is the key, and the rest is the receipt.
fn receipt(text: &str) {
    let (key, text) = text.split_once('\n').unwrap_or(("key", text));
    let (Some(receipt), Ok(_)) = (Receipt::parse(text), KeyRef::new(key.as_bytes())) else { return };
    for format in [Format::Plain, Format::Json, Format::Shell] {
        for slot in [None, Some(3)] {
            let line = receipt.line(format, key, 29.5, 1_800_000_000, slot);
            assert_eq!(Receipt::parse(&line), Some(receipt), "{line}");
        }
    }
}

/// Checks that the forward and the backward search agree. A zone and a Unix time (u32) precede the expression.
fn schedule(data: &[u8]) {
    let Some((&[zone, time @ ..], text)) = data.split_first_chunk::<5>() else { return };
    let Some(schedule) = str::from_utf8(text).ok().and_then(|text| text.parse::<Schedule>().ok()) else {
        return;
    };
    let zone = &ZONES[usize::from(zone) % ZONES.len()];
    let time = Timestamp::from_second(u32::from_be_bytes(time).into()).expect("a time in range");
    let next = schedule.next_expected(zone, time);
    if let Some(next) = next {
        assert!(next > time, "{next} does not follow {time}");
        assert_eq!(schedule.occurrence(zone, next), Some(next));
    }
    if !schedule.depends_on_zone() {
        assert_eq!(next, schedule.next_expected(&TimeZone::UTC, time));
    }
    let latest = schedule.occurrence(zone, time).expect("an accepted schedule occurs");
    assert!(latest <= time + SignedDuration::from_secs(10), "a trigger at {time} belongs to {latest}");
    assert_eq!(schedule.occurrence(zone, latest), Some(latest));
    let expected = schedule.next_expected(zone, latest);
    assert!(latest > time || expected == next, "{expected:?} lies between {latest} and {time}");
}
