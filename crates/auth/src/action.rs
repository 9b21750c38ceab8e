//! The actions on a resource. Source: RocketMQ 5.3.3 `Action`.

/// What a request does with a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Action {
    /// All actions.
    All,
    /// In a request's required actions: any action will do. Never valid in a policy.
    Any,
    /// Sending.
    Pub,
    /// Consuming.
    Sub,
    /// Creating.
    Create,
    /// Changing.
    Update,
    /// Deleting.
    Delete,
    /// Reading one resource.
    Get,
    /// Listing resources.
    List,
}

impl Action {
    const ALL: [Self; 9] = [
        Self::All,
        Self::Any,
        Self::Pub,
        Self::Sub,
        Self::Create,
        Self::Update,
        Self::Delete,
        Self::Get,
        Self::List,
    ];

    /// RocketMQ's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "All",
            Self::Any => "Any",
            Self::Pub => "Pub",
            Self::Sub => "Sub",
            Self::Create => "Create",
            Self::Update => "Update",
            Self::Delete => "Delete",
            Self::Get => "Get",
            Self::List => "List",
        }
    }

    /// Parses a name, in any case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|action| action.name().eq_ignore_ascii_case(name))
    }
}

/// A set of actions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Actions(u16);

impl Actions {
    /// The set of the given actions.
    pub const fn from_slice(actions: &[Action]) -> Self {
        let (mut bits, mut at) = (0, 0);
        while at < actions.len() {
            bits |= 1 << actions[at] as u16;
            at += 1;
        }
        Self(bits)
    }

    /// Whether the set contains `action`.
    pub fn contains(self, action: Action) -> bool {
        self.0 & (1 << action as u16) != 0
    }

    pub(crate) fn first(self) -> Option<Action> {
        Action::ALL.into_iter().find(|action| self.contains(*action))
    }

    /// Whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether a policy entry with these actions applies to a request that needs one of `required`.
    pub fn matches_any(self, required: Self) -> bool {
        !self.is_empty()
            && (required.contains(Action::Any) || self.contains(Action::All) || self.0 & required.0 != 0)
    }
}

impl FromIterator<Action> for Actions {
    fn from_iter<I: IntoIterator<Item = Action>>(actions: I) -> Self {
        actions.into_iter().fold(Self(0), |set, action| Self(set.0 | (1 << action as u16)))
    }
}
