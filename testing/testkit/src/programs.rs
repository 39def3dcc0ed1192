//! Builds and locates the workspace's server binaries.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use serde_json::Value;

/// A server binary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Ticketing,
    TicketingMio,
}

/// The paths of the binaries, built on first use.
static BUILT: LazyLock<[PathBuf; 2]> = LazyLock::new(|| {
    let messages = build();
    Program::ALL.map(|program| {
        let path = messages.iter().find_map(|message| {
            let is_it = message["target"]["name"] == program.name();
            message["executable"].as_str().filter(|_| is_it)
        });
        path.unwrap_or_else(|| panic!("Cargo has not built {}", program.name())).into()
    })
});

impl Program {
    pub const ALL: [Self; 2] = [Self::Ticketing, Self::TicketingMio];

    /// Returns the binary's name, as printed in its ready line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ticketing => "ticketing",
            Self::TicketingMio => "ticketing-mio",
        }
    }

    /// Returns the binary's path. The first call builds the binaries if they are out of date.
    pub fn path(self) -> &'static Path {
        &BUILT[self as usize]
    }

    /// Returns a command that runs the server and is ready for its flags.
    pub fn command(self) -> Command {
        let mut command = Command::new(self.path());
        if self == Self::Ticketing {
            command.arg("serve");
        }
        command
    }
}

/// Builds the binaries, which Cargo provides only to the tests of their own package. Selecting an example too
/// gives every dependency the same features as `cargo test --workspace`, so nothing is rebuilt.
fn build() -> Vec<Value> {
    let own = env::current_exe().expect("the path of the test binary");
    // Tests are below `target/PROFILE/build`, and examples are in `target/PROFILE/examples`.
    let profile = own
        .ancestors()
        .find(|dir| dir.join("build").is_dir())
        .and_then(|dir| dir.file_name()?.to_str())
        .expect("a path in Cargo's target directory");
    let profile = if profile == "debug" { "dev" } else { profile };
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--message-format=json", "--profile", profile]);
    cargo.args(["--workspace", "--bins", "--example=shim"]);
    // Inheriting these variables would make Cargo rerun build scripts.
    for (name, _) in env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(env!("CARGO_MANIFEST_DIR")).stderr(Stdio::inherit());
    let output = cargo.output().expect("cargo runs");
    assert!(output.status.success(), "failed to build the binaries");
    output.stdout.split(|&byte| byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}
