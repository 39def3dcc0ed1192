//! Mutation tests: the simulation must detect each bug in [`list`].
//!
//! The test mirrors the workspace under `target/`, inserts every mutant behind a run-time switch, builds this
//! test binary once from the mirror, and runs it once per mutant. The product contains no trace of the
//! mutants.

mod list;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use self::list::all;

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The files that differ in the mirror, by path within the workspace.
#[derive(Default)]
struct Overlay(BTreeMap<PathBuf, String>);

impl Overlay {
    fn with_mutants() -> Self {
        let mut overlay = Self::default();
        for (number, mutant) in all().into_iter().enumerate() {
            let switch = format!("ticketing_proto::planted::is({number})");
            for edit in mutant.edits {
                let path = format!("{}/src/{}", mutant.package, edit.file);
                overlay.replace(&path, edit.from, &edit.to.replace("PLANTED", &switch));
            }
        }
        // The switch needs `std`.
        let core = overlay.file("ticketing-proto/src/lib.rs");
        *core = core.split_inclusive('\n').filter(|line| !line.starts_with("#![")).collect();
        *core += "extern crate self as ticketing_proto;";
        *core += "#[path = \"../../testing/planted/src/planted.rs\"] pub mod planted;";
        overlay.replace(
            "testing/simulation/src/world.rs",
            "Oracle::start(",
            "ticketing_proto::planted::plant(std::env::var(\"MUTANT\").unwrap().parse().ok()); Oracle::start(",
        );
        // With its own version, the mirror shares compiled dependencies but overwrites no real artifact.
        let version = concat!("\nversion = \"", env!("CARGO_PKG_VERSION"));
        overlay.replace("Cargo.toml", version, &format!("{version}+mutants"));
        // Cargo rewrites the lock file, so it must be a copy.
        overlay.file("Cargo.lock");
        overlay
    }

    fn file(&mut self, path: &str) -> &mut String {
        self.0.entry(path.into()).or_insert_with(|| fs::read_to_string(workspace().join(path)).expect(path))
    }

    fn replace(&mut self, path: &str, from: &str, to: &str) {
        let source = self.file(path);
        assert_eq!(source.matches(from).count(), 1, "{path} must contain {from:?} once; update the mutant");
        *source = source.replace(from, to);
    }

    /// Writes the changed files under `path` to the mirror, and links everything else.
    fn write(&self, mirror: &Path, path: &Path) {
        if let Some(source) = self.0.get(path) {
            fs::write(mirror.join(path), source).unwrap();
        } else if self.0.keys().any(|changed| changed.starts_with(path)) {
            fs::create_dir_all(mirror.join(path)).unwrap();
            for entry in fs::read_dir(workspace().join(path)).unwrap() {
                self.write(mirror, &path.join(entry.unwrap().file_name()));
            }
        } else if !["target", ".git", ".cargo"].map(Path::new).contains(&path) {
            symlink(workspace().join(path), mirror.join(path)).unwrap();
        }
    }
}

/// Builds this test binary with the mutants and returns its path.
fn build() -> PathBuf {
    let temporary = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mirror = temporary.join("cluster-mutants");
    if mirror.exists() {
        fs::remove_dir_all(&mirror).unwrap();
    }
    Overlay::with_mutants().write(&mirror, Path::new(""));
    // This package's Cargo variables would rerun ring's build script, and so invalidate the whole workspace.
    let variables = std::env::vars_os().filter(|(name, _)| {
        !["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
    });
    let output = Command::new(env!("CARGO"))
        .env_clear()
        .envs(variables)
        .args(["test", "--offline", "--workspace", "--test", "simulation", "--no-run"])
        .args([
            "--message-format=json-render-diagnostics",
            "--config=profile.dev.package.ticketing-proto.opt-level=0",
        ])
        .arg("--target-dir")
        .arg(temporary.parent().unwrap())
        .current_dir(&mirror)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut messages =
        serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>().flatten();
    let artifact = messages
        .find(|message| message["target"]["name"] == "simulation" && message["executable"].is_string());
    artifact.unwrap()["executable"].as_str().unwrap().into()
}

/// Runs one test with a mutant enabled, and returns its panic message if it fails.
fn failure(binary: &Path, test: &str, mutant: &str) -> Option<String> {
    let mut command = Command::new(binary);
    command.args(["--include-ignored", "--exact", test]).env_clear().env("MUTANT", mutant);
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("running 1 test"), "there is no test {test}");
    let message = stdout.rsplit("panicked at").next().and_then(|rest| rest.lines().nth(1));
    (!output.status.success()).then(|| message.unwrap_or_default().to_owned())
}

#[test]
fn every_mutant_applies_to_the_sources() {
    let sources: String = Overlay::with_mutants().0.into_values().collect();
    for (number, mutant) in all().into_iter().enumerate() {
        assert!(sources.contains(&format!("planted::is({number})")), "{}", mutant.name);
    }
}

#[test]
#[ignore = "builds a mutated copy of the core and the cluster"]
fn every_mutant_is_detected() {
    let binary = build();
    let mut survivors = Vec::new();
    for (number, mutant) in all().into_iter().enumerate() {
        match failure(&binary, mutant.test, &number.to_string()) {
            Some(message) => println!("{}: {message}", mutant.name),
            None => survivors.push(mutant.name),
        }
    }
    assert!(survivors.is_empty(), "undetected mutants: {survivors:#?}");
    for test in all().iter().map(|mutant| mutant.test).collect::<BTreeSet<_>>() {
        assert_eq!(failure(&binary, test, "none"), None, "{test} fails without a mutant");
    }
}
