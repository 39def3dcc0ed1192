//! Whether others can read what only this program is to know.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// What the mode of a file has if others than its owner and its group may read or change it.
const OTHERS: u32 = 0o006;

/// A warning, if others than a file's owner and its group may read or change it.
pub(crate) fn openness(path: &Path, holds: &str) -> Option<String> {
    let metadata = fs::metadata(path).ok()?;
    let mode = metadata.permissions().mode();
    // What is no file, a pipe say, has no mode that says anything.
    let is_open = metadata.is_file() && mode & OTHERS != 0;
    is_open.then(|| {
        let shown = path.display();
        format!(
            "{holds} file {shown} is accessible to other users (mode {:04o}); restrict it with chmod 600",
            mode & 0o7777
        )
    })
}
