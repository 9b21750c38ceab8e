//! Messages that become visible later: delay levels and timers.

pub mod delay;
pub(crate) mod delivery;
pub mod timer;
