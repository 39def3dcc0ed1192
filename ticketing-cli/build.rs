//! Records the commit for `--version`, and selects the implementation of `system`.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The file in which `cargo package` records the commit. Packaged sources are outside this project's
/// repository.
const PACKAGED: &str = ".cargo_vcs_info.json";
/// The length of the abbreviated commit hash.
const DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let commit = if Path::new(PACKAGED).exists() { packaged() } else { checked_out() };
    let commit: String = commit.unwrap_or_default().chars().take(DIGITS).collect();
    let commit = if commit.is_empty() { "unknown" } else { commit.as_str() };
    // `cargo run` also passes this to the server, which warns about unknown variables that start with `TICKETING_`.
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    println!("cargo::rerun-if-env-changed=TICKETING_PORTABLE");
    println!("cargo::rustc-check-cfg=cfg(portable)");
    let is_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux");
    if !is_linux || env::var("TICKETING_PORTABLE").is_ok_and(|value| value == "1") {
        println!("cargo::rustc-cfg=portable");
    }
}

/// Returns the `sha1` field of [`PACKAGED`].
fn packaged() -> Option<String> {
    let info = fs::read_to_string(PACKAGED).ok()?;
    let (_, rest) = info.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

/// Returns the `HEAD` commit, if git tracks this file.
fn checked_out() -> Option<String> {
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // The reflog changes with every commit and checkout.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let here = env::var_os("CARGO_MANIFEST_DIR")?;
    let output = Command::new("git").current_dir(here).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
