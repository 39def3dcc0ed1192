//! The HTTP API. `.ci/full http` adds TLS, nginx, schemathesis and the examples.

mod access;
mod input;
mod locks;
mod support;
