//! Copies and edits a crate's sources for the build script.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::planting::{Bug, Edit};

/// A copy of the sources, and the edits that did not match.
pub(crate) struct Copy {
    directory: PathBuf,
    mismatches: Vec<String>,
}

impl Copy {
    /// Copies the directory `sources`, relative to the manifest, and disables its unit tests.
    pub(crate) fn of(sources: &str) -> Self {
        let sources = PathBuf::from(env::var("CARGO_MANIFEST_DIR").expect("cargo sets it")).join(sources);
        let directory = PathBuf::from(env::var("OUT_DIR").expect("cargo sets it")).join("src");
        println!("cargo::rerun-if-changed={}", sources.display());
        println!("cargo::rerun-if-changed=src/bugs.rs");
        let _ = fs::remove_dir_all(&directory);
        copy_all(&sources, &directory);
        Self { directory, mismatches: Vec::new() }
    }

    /// Injects mutants, numbered from `first`. Each is active while `switch(number)` returns true.
    pub(crate) fn plant<'a>(&mut self, bugs: impl IntoIterator<Item = &'a Bug>, first: usize, switch: &str) {
        for (number, bug) in (first..).zip(bugs) {
            for edit in bug.edits {
                self.change(bug.name, edit, &format!("{switch}({number})"));
            }
        }
    }

    /// Applies one edit. A mismatch fails a test instead of the build.
    pub(crate) fn change(&mut self, name: &str, edit: &Edit, switch: &str) {
        let file = self.directory.join(edit.file);
        let source = fs::read_to_string(&file).unwrap_or_default();
        if source.matches(edit.from).count() == 1 {
            let to = edit.to.replace("PLANTED", switch);
            fs::write(&file, source.replace(edit.from, &to)).expect("the copy can be written");
        } else {
            self.mismatches.push(format!("{name}: the text must occur exactly once in src/{}", edit.file));
        }
    }

    /// Writes the files that `lib.rs` includes.
    pub(crate) fn finish(self) {
        fs::write(self.directory.join("root.rs"), root(&self.directory)).expect("the copy can be written");
        let mismatches = format!(
            "/// The edits that do not match the source.\npub const MISMATCHES: &[&str] = &{:?};\n",
            self.mismatches
        );
        fs::write(self.directory.join("mismatches.rs"), mismatches).expect("the copy can be written");
    }
}

fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory can be made");
    for entry in fs::read_dir(from).expect("a directory can be read") {
        let entry = entry.expect("a directory can be read");
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_all(&from, &to);
        } else {
            copy_file(&from, &to);
        }
    }
}

fn copy_file(from: &Path, to: &Path) {
    let source = fs::read_to_string(from).expect("sources are text");
    let source = source.replace("#[cfg(test)]", "#[cfg(any())]");
    fs::write(to, source).expect("the copy is writable");
}

/// Returns the crate root in a form for `include!`: without inner attributes, and with explicit module paths.
fn root(copy: &Path) -> String {
    let root = fs::read_to_string(copy.join("lib.rs")).expect("the crate has a root");
    let mut included = String::new();
    for line in root.lines().filter(|line| !line.starts_with("//!") && !line.starts_with("#![")) {
        let name = line.trim_prefix("pub ").strip_prefix("mod ");
        if let Some(name) = name.and_then(|name| name.strip_suffix(';')) {
            // A module with `#[path]` looks for its submodules beside its file, as `mod.rs` does.
            let (flat, file) = (copy.join(format!("{name}.rs")), copy.join(name).join("mod.rs"));
            if flat.exists() {
                fs::create_dir_all(copy.join(name)).expect("a directory can be made");
                fs::rename(flat, &file).expect("the copy can be written");
            }
            included += &format!("#[path = {file:?}]\n");
        }
        included += line;
        included.push('\n');
    }
    included
}
