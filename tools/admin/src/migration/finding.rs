//! The findings of `checkMigration`.

/// A finding's severity for the migration, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FindingLevel {
    /// Trireme would not start, or would not serve this.
    Blocker,
    /// The data for a check could not be fetched.
    Unchecked,
    /// It works, but not as in RocketMQ.
    Difference,
    /// Worth knowing; every cluster has some.
    Note,
}

impl FindingLevel {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Blocker => "blocker",
            Self::Unchecked => "unchecked",
            Self::Difference => "difference",
            Self::Note => "note",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MigrationFinding {
    pub(super) level: FindingLevel,
    /// `cluster`, `broker`, `slave`, `key`, `topic`, `group` or `client`.
    pub(super) subject: &'static str,
    pub(super) message: String,
}

impl MigrationFinding {
    pub(super) fn new(level: FindingLevel, subject: &'static str, message: impl Into<String>) -> Self {
        Self { level, subject, message: message.into() }
    }
}

pub(super) fn format_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(5).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
