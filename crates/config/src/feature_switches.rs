//! Detects a configuration that sets a feature's keys but omits its switch. The broker would start without that
//! feature.

use daemon::{Binding, Properties};

use crate::tiered_keys::TIERED_PLUG_IN;

/// The key that enables a feature, its values for on and off, and the keys that make sense only with the feature.
struct FeatureSwitch {
    key: &'static str,
    on: &'static str,
    off: &'static str,
    implied_by: &'static [&'static str],
}

const SWITCHES: [FeatureSwitch; 2] = [
    FeatureSwitch { key: "enableDLegerCommitLog", on: "true", off: "false", implied_by: &["dLegerPeers"] },
    FeatureSwitch {
        key: "messageStorePlugIn",
        on: TIERED_PLUG_IN,
        off: "",
        implied_by: &["tieredStoreFilePath", "objectStoreBucket", "objectStoreEndpoint"],
    },
];

/// An explicit "off" is the operator's choice, so only a missing switch is an error.
pub(crate) fn check<'a>(mut binding: Binding<'a>, file: &Properties) -> Binding<'a> {
    let is_set = |key: &&&str| file.get(key).is_some_and(|value| !value.trim().is_empty());
    for FeatureSwitch { key, on, off, implied_by } in SWITCHES {
        if let Some(orphan) = implied_by.iter().find(is_set) {
            let allowed = format!(
                "{on}, without which {orphan} has no effect. To leave the feature off, add the line {key}={off}"
            );
            binding = binding.check(file.get(key).is_some(), key, "", &allowed);
        }
    }
    binding
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn the_keys_of_a_feature_need_its_switch_either_on_or_off() {
        let parse = |text: &str| Config::parse(&Properties::parse(text).unwrap());
        for (keys, off) in [
            ("tieredStoreFilePath=/cold", "messageStorePlugIn="),
            ("objectStoreBucket=cold", "messageStorePlugIn="),
            ("dLegerPeers=n0-a:1;n1-b:1;n2-c:1", "enableDLegerCommitLog=false"),
        ] {
            let error = parse(keys).unwrap_err().to_string();
            assert!(error.contains(&format!("add the line {off}")), "{error}");
            parse(&format!("{keys}\n{off}")).unwrap();
        }
        parse("dLegerPeers=\nobjectStoreBucket=").unwrap();
    }
}
