//! The version of the group, and the steps up from earlier ones.

pub(super) mod migrations;
pub(super) mod upgrade;
pub(super) mod version_table;
