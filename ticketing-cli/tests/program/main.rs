//! The program as its users meet it: the real binary, real processes, real sockets on free ports.

mod bench;
mod cluster;
mod cluster_status;
mod conforms;
mod handover;
mod help;
mod http;
mod lease;
mod manager;
mod members;
mod metrics;
mod operate;
mod outcome;
mod packaging;
mod page;
mod ping;
mod renewal;
mod restarts;
mod run;
mod scripts;
mod secrets;
mod serve;
mod support;
mod terminal;
mod tls;
mod tokens;
