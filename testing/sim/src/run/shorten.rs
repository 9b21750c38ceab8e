//! Minimises a run's faults to those that a finding needs.

use super::scenario::Scenario;
use crate::fault::Fault;

/// Removes faults in shrinking chunks, as long as the run still produces its original first finding.
pub fn shorten(mut scenario: Scenario, findings: impl Fn(&Scenario) -> Vec<String>) -> Scenario {
    let Some(target) = findings(&scenario).first().map(|first| without_digits(first)) else {
        return scenario;
    };
    let mut chunk_len = scenario.faults.len() / 2;
    while chunk_len > 0 {
        let mut from = 0;
        while from < scenario.faults.len() {
            let mut shorter = scenario.clone();
            // Keep the bootstrap: later faults target the machines that it adds.
            let is_needed = shorter
                .faults
                .drain(from..(from + chunk_len).min(scenario.faults.len()))
                .any(|planned| planned.fault == Fault::Found);
            if !is_needed && findings(&shorter).iter().any(|finding| without_digits(finding) == target) {
                scenario = shorter;
            } else {
                from += chunk_len;
            }
        }
        chunk_len /= 2;
    }
    scenario
}

/// A finding without its numbers: the same anomaly has other numbers in another run.
fn without_digits(finding: &str) -> String {
    finding.chars().filter(|letter| !letter.is_ascii_digit()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_faults_that_matter_are_left() {
        let scenario = Scenario::from_seed(7);
        assert!(scenario.faults.len() > 5, "{scenario:?}");
        let matters = [scenario.faults[1].number, scenario.faults[4].number];
        let findings = |scenario: &Scenario| {
            let has = |number: &u32| scenario.faults.iter().any(|fault| fault.number == *number);
            let lost = matters.iter().all(has).then(|| format!("value {} is lost", scenario.faults.len()));
            let other = "what every run finds".to_owned();
            lost.into_iter().chain([other]).collect()
        };
        let left: Vec<u32> = shorten(scenario, findings).faults.iter().map(|fault| fault.number).collect();
        assert_eq!(left, matters);
    }
}
