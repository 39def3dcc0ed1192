//! The label of a renewing holder that has set none.

use std::process;

use ticketing_proto::label::Label;

/// The bytes of the host name, which leave room for the process ID.
const MAX_HOST_LEN: usize = 100;

/// Returns `HOST pid N`.
pub(super) fn of_this_process() -> Label {
    let host = hostname::get().unwrap_or_else(|_| "unknown-host".into());
    format(&host.to_string_lossy(), process::id())
}

fn format(host: &str, pid: u32) -> Label {
    let host = &host[..host.floor_char_boundary(MAX_HOST_LEN)];
    Label::truncated(&format!("{host} pid {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_host_name_leaves_room_for_the_pid() {
        assert_eq!(format(&"€".repeat(85), 7).as_str(), format!("{} pid 7", "€".repeat(33)));
    }
}
