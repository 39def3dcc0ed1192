//! The HTTP API. `.ci/full http` adds TLS, proxies, generated clients, schemathesis and the examples.

mod access;
mod advance;
mod batch;
mod capacity;
mod connections;
mod full_queue;
mod input;
mod locks;
mod service;
mod sharing;
mod support;
