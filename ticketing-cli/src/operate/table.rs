//! Locks as table rows. In `locks list`, the key is the last field, where scripts expect it.

use ticketing_program::admin::{EndedHold, Lock, ReservedKey};
use ticketing_program::{Escaped, EscapedKey};

use crate::align::{max_width, padded, shortened_by, width};
use crate::display::span;

pub(super) fn head(is_wide: bool) -> String {
    let wide = wide_cells("HOLD", "LABEL", is_wide);
    format!("    HELD     LEFT  WAITING   OLDEST  TOKEN             FROM                   {wide}KEY")
}

/// The most columns to which `top` pads a key.
const KEY_WIDTH: usize = 20;
/// The columns of a holder that `top` shows beside any key.
const HOLDER_WIDTH: usize = 10;

/// The widths of the rows of `top`.
#[derive(Clone, Copy)]
pub(super) struct Widths {
    row: usize,
    key: usize,
}

impl Widths {
    /// Leaves the space that short keys do not need to the holders.
    pub(super) fn new<'a>(row: usize, keys: impl IntoIterator<Item = &'a str>) -> Self {
        let widest = keys.into_iter().map(|key| width(&EscapedKey(key).to_string())).max().unwrap_or(0);
        Self { row, key: KEY_WIDTH.min(widest.max("KEY".len()) + 1) }
    }
}

/// Returns the compact header that `top` uses.
pub(super) fn short_head(Widths { key, .. }: Widths) -> String {
    format!("    HELD    LEFT  WAITING    OLDEST  {:key$} LABEL", "KEY")
}

/// The columns of `locks list` on a narrow terminal.
pub(super) const NARROW_HEAD: [&str; 9] =
    ["KEY", "HOLDER", "HELD", "WAITING", "LEFT", "HOLD", "TOKEN", "OLDEST", "FROM"];

/// Returns the cells for [`NARROW_HEAD`].
pub(super) fn narrow_cells(lock: &Lock) -> [String; 9] {
    let from = peer(lock.peer.as_deref(), lock.via.as_deref(), lock.connection);
    [
        EscapedKey(&lock.key).to_string(),
        holder(lock),
        span(lock.held_seconds),
        lock.waiters.to_string(),
        span(lock.lease_left_seconds),
        notes(lock),
        lock.token.to_string(),
        lock.oldest_wait_seconds.map_or_default(span),
        from,
    ]
}

/// Names a holder by its label, or else by its address.
fn holder(lock: &Lock) -> String {
    match &lock.label {
        Some(label) => Escaped(label).to_string(),
        None => peer(lock.peer.as_deref(), lock.via.as_deref(), lock.connection),
    }
}

/// Returns a reserved key's cells for [`NARROW_HEAD`].
pub(super) fn narrow_reserved_cells(reserved: &ReservedKey) -> [String; 9] {
    let key = EscapedKey(&reserved.key).to_string();
    let waiters = reserved.waiters.to_string();
    let oldest = reserved.oldest_wait_seconds.map_or_default(span);
    [&key, "(reserved)", "-", &waiters, "-", "", "-", &oldest, ""].map(str::to_owned)
}

/// Formats a row for [`head`].
pub(super) fn line(lock: &Lock, is_wide: bool) -> String {
    let wide = wide_cells(&notes(lock), lock.label.as_deref().unwrap_or_default(), is_wide);
    let from = peer(lock.peer.as_deref(), lock.via.as_deref(), lock.connection);
    format!("{}  {:<17} {from:<22} {wide}{}", aligned(&times(lock)), lock.token, EscapedKey(&lock.key))
}

/// Formats a reserved key for [`head`].
pub(super) fn reserved_line(reserved: &ReservedKey) -> String {
    let times = aligned(&reserved_times(reserved));
    let wide = wide_cells("", "", true);
    format!("{times}  {:<17} {:<22} {wide}{}", "-", "(reserved)", EscapedKey(&reserved.key))
}

/// Formats a row for [`short_head`]. The [`notes`] come last, so they are cut first.
pub(super) fn short_line(hold: &Lock, widths: Widths) -> String {
    short_row(&times(hold), &hold.key, &holder(hold), &notes(hold), widths)
}

/// Fits a row of `top`. A key that would hide the start of its holder takes the place of OLDEST, and is cut only if
/// that is not enough. At 80 columns, a key of up to 40 characters is shown whole.
fn short_row(times: &Times, key: &str, holder: &str, notes: &str, widths: Widths) -> String {
    let [held, left, waiters, oldest] = times;
    let key = EscapedKey(key).to_string();
    let rest = if notes.is_empty() { holder.to_owned() } else { format!("{holder} [{notes}]") };
    let kept = max_width(&rest).min(HOLDER_WIDTH.min(max_width(holder) + 1) + "...".len());
    let room_after = |start: &str| widths.key.max(widths.row.saturating_sub(start.len() + 1 + kept));
    // The age of a hold that has lasted for months extends into the space before LEFT.
    let held = format!("{held:>8}");
    let without_oldest = format!("{held:<9} {left:>6} {waiters:>8} ");
    let with_oldest = format!("{without_oldest}{oldest:>9}  ");
    let start = if max_width(&key) <= room_after(&with_oldest) { with_oldest } else { without_oldest };
    let key_width = room_after(&start);
    let key = shortened_by(max_width, key, key_width).unwrap_or_default();
    let padding = " ".repeat(widths.key.saturating_sub(width(&key)).min(key_width - max_width(&key)));
    shortened_by(max_width, format!("{start}{key}{padding} {rest}"), widths.row).unwrap_or_default()
}

/// The header of `locks recent`.
pub(super) const ENDED_HEAD: &str =
    "ENDED                 CAUSE        HELD  TOKEN             KEY                  LABEL";

/// The columns of `locks recent` on a narrow terminal.
pub(super) const NARROW_ENDED_HEAD: [&str; 6] = ["KEY", "LABEL", "CAUSE", "ENDED", "HELD", "TOKEN"];

/// Returns the cells for [`NARROW_ENDED_HEAD`].
pub(super) fn ended_cells(
    EndedHold { keys, token, label, cause, ended_at, held_seconds, .. }: &EndedHold,
) -> [String; 6] {
    let keys: Vec<_> = keys.iter().map(|key| EscapedKey(key).to_string()).collect();
    let label = Escaped(label.as_deref().unwrap_or_default()).to_string();
    [keys.join(","), label, cause.clone(), ended_at.clone(), span(*held_seconds), token.to_string()]
}

/// Formats a row for [`ENDED_HEAD`].
pub(super) fn ended_line(hold: &EndedHold) -> String {
    let [keys, label, cause, ended_at, held, token] = ended_cells(hold);
    let keys = padded(keys, 20);
    format!("{ended_at:<21} {cause:<8} {held:>8}  {token:<17} {keys} {label}").trim_end().to_owned()
}

/// Formats a reserved key for [`short_head`].
pub(super) fn short_reserved_line(reserved: &ReservedKey, widths: Widths) -> String {
    short_row(&reserved_times(reserved), &reserved.key, "(reserved)", "", widths)
}

/// Lists the facts that set a hold apart from a plain lock, such as `blocks, slot 1 of 3, renews`.
pub(super) fn notes(hold: &Lock) -> String {
    let Some(sharing) = &hold.sharing else { return String::new() };
    let notes = [
        (sharing.blocks_queue && sharing.holder_count > 1).then(|| "blocks".to_owned()),
        (sharing.limit > 1).then(|| match sharing.limit {
            u16::MAX => format!("shared slot {}", sharing.slot),
            limit => format!("slot {} of {limit}", sharing.slot),
        }),
        sharing.renews.then(|| "renews".to_owned()),
    ];
    notes.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn wide_cells(notes: &str, label: &str, is_shown: bool) -> String {
    if is_shown { format!("{notes:<27} {} ", padded(Escaped(label), 24)) } else { String::new() }
}

/// The cells HELD, LEFT, WAITING and OLDEST.
type Times = [String; 4];

fn times(lock: &Lock) -> Times {
    let oldest = lock.oldest_wait_seconds.map_or_default(span);
    [span(lock.held_seconds), span(lock.lease_left_seconds), lock.waiters.to_string(), oldest]
}

fn reserved_times(reserved: &ReservedKey) -> Times {
    let oldest = reserved.oldest_wait_seconds.map_or_default(span);
    ["-".to_owned(), "-".to_owned(), reserved.waiters.to_string(), oldest]
}

/// Formats the cells for [`head`].
fn aligned([held, left, waiters, oldest]: &Times) -> String {
    format!("{held:>8} {left:>8} {waiters:>8} {oldest:>8}")
}

/// Formats a client's address, or a placeholder if there is none.
pub(super) fn peer(peer: Option<&str>, via: Option<&str>, connection: Option<u64>) -> String {
    match (peer, via, connection) {
        (Some(peer), ..) => peer.to_owned(),
        (None, Some(via), _) => format!("(via {})", Escaped(via)),
        // The lock outlived its connection, as after `ticketing acquire`.
        (None, None, Some(_)) => "(disconnected)".to_owned(),
        (None, None, None) => "(unknown)".to_owned(),
    }
}

#[cfg(test)]
pub(super) fn example(key: &str, waiters: u32) -> Lock {
    let lock = serde_json::json!({
        "key": key, "token": 1_884_837_828_011_768_u64, "held_since": "2026-12-17T15:30:28Z", "held_seconds": 12.34,
        "lease_left_seconds": 237.66, "waiters": waiters, "oldest_wait_seconds": (waiters > 0).then_some(3.21),
        "connection": 7, "peer": "192.168.100.200:45208", "label": "ada@host\n",
    });
    serde_json::from_value(lock).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_with_their_headers() {
        let (header, line) = (head(true), line(&example("job/a", 4444), true));
        for (head, value) in [("HELD", "12.3s"), ("LEFT", "237.7s"), ("WAITING", "4444"), ("OLDEST", "3.2s")]
        {
            let end = |text: &str, part: &str| text.find(part).map(|at| at + part.len());
            assert_eq!(end(&header, head), end(&line, value), "{head}\n{header}\n{line}");
        }
        for (head, value) in [
            ("TOKEN", "1884837828011768"),
            ("FROM", "192.168"),
            ("LABEL", r"ada@host\u{a}"),
            ("KEY", "job/a"),
        ] {
            assert_eq!(header.find(head), line.find(value), "{head}\n{header}\n{line}");
        }
        let widths = Widths::new(80, ["job/a"]);
        assert_eq!(
            short_head(widths).find("LABEL"),
            short_line(&example("job/a", 0), widths).find(r"ada@host\u{a}")
        );
    }
}
