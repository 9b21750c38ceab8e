//! One result of the check.

/// What a finding means for the move, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    /// Trireme would not start, or would not serve this.
    Blocker,
    /// The cluster did not say.
    Unchecked,
    /// It works, but not as in RocketMQ.
    Difference,
    /// Worth knowing; every cluster has some.
    Note,
}

impl Level {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Blocker => "blocker",
            Self::Unchecked => "unchecked",
            Self::Difference => "difference",
            Self::Note => "note",
        }
    }
}

/// What was found, and what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) level: Level,
    /// `cluster`, `broker`, `slave`, `key`, `topic`, `group` or `client`.
    pub(super) subject: &'static str,
    pub(super) message: String,
}

impl Finding {
    pub(super) fn new(level: Level, subject: &'static str, message: impl Into<String>) -> Self {
        Self { level, subject, message: message.into() }
    }
}

/// The first few of some names, and how many more there are.
pub(super) fn some_of<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(5).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
