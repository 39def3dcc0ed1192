//! Shell completions, man pages and `--version`.

use std::process::Command;

use crate::support::{Evidence, stderr, stdout, ticketing};

const SUBCOMMANDS: [&str; 12] = [
    "serve",
    "run",
    "acquire",
    "release",
    "ping",
    "bench",
    "locks",
    "status",
    "top",
    "cluster",
    "completions",
    "man",
];

#[test]
fn each_shell_gets_completions_for_each_subcommand() {
    for shell in ["bash", "zsh", "fish"] {
        let output = ticketing("completions").arg(shell).output().expect("it starts");
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        let script = stdout(&output);
        for subcommand in SUBCOMMANDS {
            assert!(script.contains(subcommand), "{shell}: {subcommand}");
        }
    }
    assert_eq!(ticketing("completions").arg("tcsh").output().expect("it starts").status.code(), Some(64));
}

#[test]
#[ignore = "needs bash"]
fn bash_understands_its_completions() {
    let script = stdout(&ticketing("completions").arg("bash").output().expect("it starts"));
    let ask = "COMP_WORDS=(ticketing run --hold) COMP_CWORD=2; _ticketing ticketing --hold run; echo \"${COMPREPLY[@]}\"";
    let output =
        Command::new("bash").args(["-c", &format!("{script}\n{ask}")]).output().expect("there is bash");
    assert_eq!(stdout(&output), "--hold-at-least\n", "{}", stderr(&output));
}

#[test]
fn each_subcommand_has_a_manual_page_with_its_exit_codes() {
    let evidence = Evidence::new();
    let dir = evidence.text("share/man/man1");
    let output = ticketing("man").arg(&dir).output().expect("it starts");
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let page = |name: &str| evidence.read(&format!("share/man/man1/{name}.1"));
    assert!(page("ticketing").contains("ticketing\\-run(1)"), "{}", page("ticketing"));
    for subcommand in SUBCOMMANDS {
        assert!(page(&format!("ticketing-{subcommand}")).contains(".SH OPTIONS"), "{subcommand}");
    }
    assert!(page("ticketing-run").contains("\n  79   the command or its"), "{}", page("ticketing-run"));
    assert!(page("ticketing-cluster-status").contains("any one node can stop"));

    let output = ticketing("man").arg("/dev/null/man").output().expect("it starts");
    assert_eq!(output.status.code(), Some(71));
    assert!(stderr(&output).contains("cannot write man pages to /dev/null/man"), "{}", stderr(&output));
}

#[test]
fn the_version_shows_the_commit() {
    let text = stdout(&ticketing("--version").output().expect("it starts"));
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines[0], format!("ticketing {}", env!("CARGO_PKG_VERSION")));
    assert!(lines[1].starts_with("commit: ") && lines.len() == 2, "{text}");
}
