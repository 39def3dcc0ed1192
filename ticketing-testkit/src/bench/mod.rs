//! Load generators and comparisons shared by the benchmarks.

pub mod latency;
pub mod load;
pub mod throughput;
