//! What keeps messages beyond the expiry of their segment: retention pins and tiered storage.

pub(crate) mod pin;
pub(crate) mod tiered;
