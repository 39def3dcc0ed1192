//! The core's black-box tests. They share one binary, so that the core's generic code is compiled once.

mod client;
mod fuzz;
mod lock_model;
mod scope;
mod server;
mod tls;
mod wire;
