//! Tests every outcome of each published client against each server.

mod cluster;
mod crate_0_3;
mod crate_0_4;
mod python;

use std::path::PathBuf;
use std::sync::LazyLock;

use tempfile::TempDir;
use ticketing_testkit::certificates::{Authority, Identity};

static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::new("a test CA"));
static IDENTITY: LazyLock<Identity> = LazyLock::new(|| AUTHORITY.identity(&["127.0.0.1"]));

/// Writes a CA certificate to a temporary file for clients to read.
fn trusted(authority: &Authority) -> (TempDir, PathBuf) {
    let files = tempfile::tempdir().expect("a directory");
    let path = files.path().join("authority");
    std::fs::write(&path, authority.pem()).expect("written");
    (files, path)
}
