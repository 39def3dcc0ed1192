//! Scoped calls and jobs of the Rust clients, over real sockets. Those that wait for an outage are in `clients`.

mod guards;
mod jobs;
mod once;
mod scope;
