//! The description of a mutant.

/// A mutant.
pub struct Bug {
    /// The faulty behaviour.
    pub name: &'static str,
    /// The number of seeds within which it must be detected.
    pub within: u64,
    /// The edits that inject it.
    pub edits: &'static [Edit],
}

/// A replacement in one file. In `to`, `PLANTED` expands to whether the mutant is active.
pub struct Edit {
    /// The path, relative to the crate's `src`.
    pub file: &'static str,
    /// The original text, which must occur exactly once.
    pub from: &'static str,
    /// The replacement.
    pub to: &'static str,
}

pub const fn bug(name: &'static str, within: u64, edits: &'static [Edit]) -> Bug {
    Bug { name, within, edits }
}

pub const fn edit(file: &'static str, from: &'static str, to: &'static str) -> Edit {
    Edit { file, from, to }
}
