//! The layout of listings and `top` on terminals of several widths.

use std::fs::File;
use std::io::Read as _;
use std::process::Stdio;
use std::sync::mpsc::channel;
use std::thread;

use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{grantpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use ticketing_testkit::cluster::isolated_command;

use crate::operate::AdminServer;
use crate::sharing::acquire;
use crate::support::{Evidence, Running, TEST_TIMEOUT, program, stdout};

/// Names that take six columns each.
const NAMES: [&str; 5] = ["report", "отчёты", "résumé", "cafe\u{301}-1", "報告書"];

/// Returns what a command writes to a terminal, until it exits or has drawn the first frame of `top`.
fn screen(fixture: &AdminServer, arguments: &str, columns: u16) -> String {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let mut master = File::from(open("/dev/ptmx", flags, Mode::empty()).expect("a terminal"));
    grantpt(&master).expect("a master");
    unlockpt(&master).expect("a master");
    let name = ptsname(&master, Vec::new()).expect("a master");
    let slave = open(name, flags, Mode::empty()).expect("the other end");
    let size = Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    tcsetwinsize(&slave, size).expect("a terminal");
    let mut command = isolated_command("setsid".as_ref());
    command.arg("--ctty").arg(program()).args(arguments.split(' ')).args(["--admin", &fixture.admin]);
    command.stdin(slave.try_clone().expect("a copy")).stdout(slave).stderr(Stdio::null());
    let _running = Running(command.spawn().expect("setsid of util-linux"));
    drop(command);
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut shown = Vec::new();
        let mut byte = [0];
        // The read fails once no process has the terminal open.
        while !shown.ends_with(b"q quit") && master.read_exact(&mut byte).is_ok() {
            shown.extend(byte);
        }
        sender.send(shown)
    });
    String::from_utf8(receiver.recv_timeout(TEST_TIMEOUT).expect("the output")).expect("UTF-8")
}

fn break_lock(fixture: &AdminServer, key: &str) {
    assert!(fixture.run(&["locks", "break", key, "--yes"]).status.success());
}

/// Returns the number of spaces after the first occurrence of each of the [`NAMES`].
fn paddings(text: &str) -> [usize; 5] {
    NAMES.map(|name| {
        let (_, rest) = text.split_once(name).unwrap_or_else(|| panic!("no {name} in {text}"));
        rest.len() - rest.trim_start_matches(' ').len()
    })
}

#[test]
fn cells_are_padded_by_width_on_a_terminal_and_by_characters_in_a_pipe() {
    let files = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &files.text("state")]);
    for name in NAMES {
        assert!(
            fixture.server.run_to_end(&["--once", "1", "--label", name, name, "--", "true"]).status.success()
        );
        acquire(&fixture.server, &["--label", name, name]);
        break_lock(&fixture, name);
        acquire(&fixture.server, &["--label", name, name]);
    }
    let listings = ["locks list --labels", "locks recent", "locks history", "checkpoints list"];
    for command in listings.into_iter().chain(["top"]) {
        for columns in [80, 200] {
            let text = screen(&fixture, command, columns);
            let found = paddings(&text);
            assert_eq!(found, [found[0]; 5], "{command} at {columns} columns: {text:?}");
        }
    }
    for command in listings {
        let text = stdout(&fixture.run(&command.split(' ').collect::<Vec<_>>()));
        let found @ [ascii, ..] = paddings(&text);
        assert_eq!(found, [ascii, ascii, ascii, ascii - 1, ascii + 3], "{text}");
    }
}

#[test]
fn top_marks_a_clipped_cell_and_does_not_erase_the_last_column() {
    let fixture = AdminServer::start(&[]);
    for (key, label) in
        [("a", "deploy@web-12 pid 252364"), ("b", "deploy@web-12 pid 2523"), ("c", &"語".repeat(12))]
    {
        acquire(&fixture.server, &["--label", label, &key.repeat(20)]);
    }
    let text = screen(&fixture, "top", 80);
    for shown in ["pid 2...", "pid 2523", &format!(" {}...", "語".repeat(9))] {
        assert!(text.contains(&format!("{shown}\x1b")), "{text:?}");
        assert!(!text.contains(&format!("{shown}\x1b[K")), "{text:?}");
    }
}

#[test]
fn a_row_takes_one_line_although_every_label_is_long() {
    let fixture = AdminServer::start(&[]);
    for key in ["a", "b"] {
        acquire(&fixture.server, &["--label", "deploy@web-12.eu-west.example pid 210484", key]);
    }
    let text = screen(&fixture, "locks list", 80);
    assert_eq!(text.lines().filter(|line| !line.starts_with("(widen")).count(), 3, "{text}");
}

#[test]
fn past_events_keep_their_time_beside_a_long_label() {
    let fixture = AdminServer::start(&[]);
    let label = "deploy@ip-10-0-12-34 pid 210484";
    let key = "deploy/production/eu";
    acquire(&fixture.server, &["--label", label, key]);
    break_lock(&fixture, key);
    for command in ["locks history", "locks recent"] {
        let text = screen(&fixture, command, 80);
        let row = text.lines().find(|line| line.starts_with(key)).expect("a row");
        assert!(row.split(' ').any(|cell| cell.parse::<jiff::Timestamp>().is_ok()), "{text}");
        assert!(text.contains(label) && text.lines().all(|line| line.len() <= 80), "{text}");
    }
}
