//! The committed text file with the accepted cost of each path.

use std::fmt::{self, Display};
use std::str::FromStr;

use crate::meter::Cost;

/// The accepted deviation. The cost of libc's `memcpy` depends on the processor.
const TOLERANCE: f64 = 0.03;
/// The file's first line.
const HEAD: &str = "# Costs per operation. See src/main.rs for how to update them.";

pub(crate) struct Baseline {
    /// The compiler and its target.
    pub(crate) toolchain: String,
    pub(crate) costs: Vec<Cost>,
}

/// A count compared with its baseline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Risen,
    Same,
    Fallen,
}

impl Change {
    pub(crate) fn of(before: f64, now: f64) -> Self {
        // The file rounds to two decimals.
        let near = before * TOLERANCE + 0.005;
        match now - before {
            change if change > near => Self::Risen,
            change if change < -near => Self::Fallen,
            _ => Self::Same,
        }
    }
}

impl Baseline {
    pub(crate) fn cost_of(&self, path: &str) -> Option<&Cost> {
        self.costs.iter().find(|cost| cost.path == path)
    }
}

impl Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEAD}\n{}\ninstructions  allocations", self.toolchain)?;
        let mut costs = self.costs.iter();
        costs.try_for_each(|Cost { path, instructions, allocations }| {
            writeln!(f, "{instructions:12.1} {allocations:12.2}  {path}")
        })
    }
}

impl FromStr for Baseline {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut lines = text.lines().skip(1);
        let toolchain = lines.next().unwrap_or_default().to_owned();
        let cost = |line: &str| {
            let (instructions, rest) = line.trim_start().split_once(' ')?;
            let (allocations, path) = rest.trim_start().split_once("  ")?;
            let (instructions, allocations) = (instructions.parse().ok()?, allocations.parse().ok()?);
            Some(Cost { path: path.to_owned(), instructions, allocations })
        };
        let costs =
            lines.skip(1).map(|line| cost(line).ok_or_else(|| format!("invalid baseline line: {line}")));
        Ok(Self { toolchain, costs: costs.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_baseline_survives_a_round_trip() {
        let cost =
            |path: &str, instructions, allocations| Cost { path: path.to_owned(), instructions, allocations };
        let costs = vec![cost("a short way", 20.5, 0.0), cost("a  long way", 123_456.7, 12.25)];
        let baseline = Baseline { toolchain: "rustc 1 for it".to_owned(), costs };
        let read: Baseline = baseline.to_string().parse().unwrap();
        assert_eq!((read.toolchain, read.costs), (baseline.toolchain, baseline.costs));
    }

    #[test]
    fn changes_within_the_tolerance_are_ignored() {
        assert_eq!(Change::of(1000.0, 1029.0), Change::Same);
        assert_eq!(Change::of(1000.0, 1031.0), Change::Risen);
        assert_eq!(Change::of(1000.0, 969.0), Change::Fallen);
        assert_eq!(Change::of(0.0, 0.02), Change::Risen, "any allocation is a rise from zero");
    }
}
