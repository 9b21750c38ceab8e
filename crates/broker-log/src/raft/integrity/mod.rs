//! The digests of a replica's queue ends and tables, and what follows from those of the others (docs/adr/0037). `comparison` asks for
//! them, and acts.

pub(super) mod point;
pub(super) mod standing;
pub(super) mod verdict;

pub(super) use standing::Integrity;
pub use standing::{IntegrityStatus, Standing};
