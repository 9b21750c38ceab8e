//! The group version, and migrations from earlier versions.

pub(super) mod migrations;
pub(super) mod upgrade;
pub(super) mod version_table;
