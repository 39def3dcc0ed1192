//! The layout of `-h` and `--help`.

use crate::support::{stdout, ticketing};

fn help(path: &[&str], flag: &str) -> String {
    let words = [path, &[flag]].concat();
    let output = ticketing(words[0]).args(&words[1..]).env("COLUMNS", "100").output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    stdout(&output)
}

/// Checks `-h` of a command and all its subcommands. Returns the number of commands checked.
fn check(path: &[&str]) -> usize {
    let text = help(path, "-h");
    let mut checked = 1;
    // The summary and the usage line come first.
    for section in text.split("\n\n").skip(2) {
        let (heading, entries) = section.split_once(":\n").unwrap_or_else(|| panic!("no heading: {section}"));
        assert!(heading != "Options" || entries.lines().count() <= 4, "ungrouped options in:\n{text}");
        for line in entries.lines() {
            let columns = line.trim().split_once("  ");
            let (name, description) = columns.unwrap_or_else(|| panic!("{line:?} wraps in:\n{text}"));
            assert!(!description.trim().starts_with('['), "{name} has no description in:\n{text}");
            if heading == "Commands" && name != "help" {
                checked += check(&[path, &[name]].concat());
            }
        }
    }
    checked
}

#[test]
fn short_help_has_one_line_per_option_under_headings() {
    assert!(check(&[]) >= 22, "some subcommands were not checked");
}

#[test]
fn long_help_lists_variables_and_exit_codes() {
    for (path, variable) in [(&["run"][..], "TICKETING_SERVERS"), (&["cluster", "status"], "TICKETING_ADMIN")]
    {
        let text = help(path, "--help");
        assert!(text.contains(&format!("[env: {variable}]")) && text.contains("Exit codes:"), "{text}");
    }
}
