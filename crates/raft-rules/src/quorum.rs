//! Majority arithmetic.

/// The majority of a set of voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    size: usize,
}

impl Quorum {
    /// The quorum of a group with `voters` voters.
    pub fn for_voters(voters: usize) -> Self {
        Self { size: voters / 2 + 1 }
    }

    /// The fewest voters that are a majority.
    pub fn size(self) -> usize {
        self.size
    }

    /// Whether this many voters are a majority.
    pub fn is_met_by(self, voters: usize) -> bool {
        voters >= self.size
    }

    /// The highest value that a majority reaches, given one value for each voter that has one.
    pub fn majority_value<T: Ord>(self, values: impl IntoIterator<Item = T>) -> Option<T> {
        let mut values = Vec::from_iter(values);
        values.sort_unstable();
        values.into_iter().nth_back(self.size - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_are_no_majority() {
        assert_eq!([0, 1, 2, 3, 4, 5].map(|voters| Quorum::for_voters(voters).size()), [1, 1, 2, 2, 3, 3]);
        assert!(Quorum::for_voters(4).is_met_by(3) && !Quorum::for_voters(4).is_met_by(2));
    }

    #[test]
    fn a_voter_without_a_value_reaches_none() {
        assert_eq!(Quorum::for_voters(3).majority_value([7, 1, 9]), Some(7));
        assert_eq!(Quorum::for_voters(3).majority_value([7, 9]), Some(7));
        assert_eq!(Quorum::for_voters(3).majority_value([9]), None);
    }
}
