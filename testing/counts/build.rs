//! Records the toolchain, because instruction counts depend on it.

use std::env::var;
use std::process::Command;

fn main() {
    let rustc = var("RUSTC").expect("cargo names the compiler");
    let version = Command::new(rustc).arg("--version").output().expect("the compiler prints its version");
    let version = String::from_utf8(version.stdout).expect("the version is UTF-8");
    let target = var("TARGET").expect("cargo names the target");
    println!("cargo::rustc-env=TOOLCHAIN={} for {target}", version.trim());
    println!("cargo::rerun-if-changed=build.rs");
}
