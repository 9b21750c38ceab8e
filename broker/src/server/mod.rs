//! A running process: the startup, background services and shutdown of a broker, a gRPC proxy, or the broker of the test kit.

pub(crate) mod broker;
pub(crate) mod lifecycle;
pub(crate) mod proxy;
pub(crate) mod test_broker;
