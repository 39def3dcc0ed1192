//! Clients over real sockets: what only they can show of a system, its clocks and its threads, and of calls that nobody
//! polls or claims. What a server gets to see of the protocol is the conformance suite's.
//!
//! Time is real here, as the sockets are. That something does not happen is shown by what comes instead of it.

mod addresses;
mod automatic;
mod basics;
mod blocking;
mod cancelling;
mod deprecated;
mod dropping;
mod embedded;
mod extended;
mod frozen;
mod piling_up;
mod real;
mod runtimes;
mod scripted;
mod secrets;
