//! Client tests over real sockets, covering what depends on the OS, clocks, threads and dropped futures. The
//! conformance suite covers the behaviour that a server can observe.
//!
//! These tests use real time. To show that an event does not happen, they check which event comes next.

mod absent_servers;
mod addresses;
mod automatic;
mod backlog;
mod basics;
mod blocked_workers;
mod blocking;
mod campaigns;
mod cancelling;
mod causes;
mod closing;
mod dropping;
mod embedded;
mod environment;
mod extended;
mod frozen;
mod one_service;
mod outages;
mod real;
mod runtimes;
mod scripted;
mod secrets;
mod sharing;
mod shutdown_rule;
mod standby;
mod standby_connections;
mod stress;
