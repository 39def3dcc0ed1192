//! A server as its peers see it: raw bytes in, raw bytes out, in virtual time.

mod acts;
mod back_pressure;
mod compat;
mod delivery;
mod errors;
mod framing;
mod handshake;
mod hub;
mod later;
mod pauses;
mod properties;
mod rig;
mod shutdown;
mod standalone;
mod statistics;
mod t2;
mod v3;
