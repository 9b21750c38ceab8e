//! Flattens a response to values by path, masks installation-specific values, and diffs two responses.

use std::collections::BTreeSet;

use anyhow::Context;

use super::steps::Values;

/// The differences, as `path: RocketMQ's -> ours`. If the code or the message list differs, only that is reported.
pub(super) fn differences(rocketmq: &Values, trireme: &Values) -> Vec<String> {
    let line = |path: &str| {
        let [rocketmq, trireme] =
            [rocketmq, trireme].map(|side| side.get(path).map_or("absent", String::as_str));
        (rocketmq != trireme).then(|| format!("{path}: {rocketmq} -> {trireme}"))
    };
    if let Some(line) = line("code").or_else(|| line("messages")) {
        return vec![line];
    }
    let paths: BTreeSet<&String> = rocketmq.keys().chain(trireme.keys()).collect();
    paths.into_iter().filter_map(|path| line(path)).collect()
}

/// Replaces times, addresses and offset message ids with placeholders.
pub(super) fn masked(text: &str) -> String {
    let ends_word = |letter: char| !letter.is_ascii_alphanumeric() && !".:".contains(letter);
    let mut masked = String::new();
    for part in text.split_inclusive(ends_word) {
        let word = part.trim_end_matches(ends_word);
        masked += match word {
            _ if word.len() == 13 && word.parse::<u64>().is_ok() => "TIME",
            _ if word.starts_with("127.0.0.1:") => "ADDRESS",
            _ if word.starts_with("7F000001") => "ID",
            _ => word,
        };
        masked += &part[word.len()..];
    }
    masked
}

/// Reads one value of JSON as fastjson writes it, whose keys may be numbers or objects. Lists count as sets.
pub(super) fn json(text: &mut &str) -> anyhow::Result<Values> {
    let skip = |text: &mut &str| *text = text.trim_start_matches([',', ':', ' ', '\t', '\n']);
    skip(text);
    let is_list = text.starts_with('[');
    let Some(inside) = text.strip_prefix(['{', '[']) else {
        let mut stream = serde_json::Deserializer::from_str(text).into_iter::<serde_json::Value>();
        let value = stream.next().context("the JSON ends early")??;
        *text = &text[stream.byte_offset()..];
        return Ok([(String::new(), masked(value.as_str().unwrap_or(&value.to_string())))].into());
    };
    *text = inside;
    let mut items = Vec::new();
    skip(text);
    while !text.starts_with(['}', ']']) {
        items.push(json(text)?);
        skip(text);
    }
    *text = &text[1..];
    let mut values = Values::new();
    let mut add = |name: String, item: &Values| {
        values.extend(item.iter().map(|(path, value)| (format!(".{name}{path}"), value.clone())));
    };
    if is_list {
        let queue = |item: &Values| item.get(".messageQueue.queueId").cloned();
        items.sort_by_cached_key(|item| (queue(item), item.clone()));
        for (index, item) in items.iter().enumerate() {
            add(item.get("").cloned().unwrap_or_else(|| index.to_string()), item);
        }
    } else {
        for [key, item] in items.as_chunks::<2>().0 {
            add(key.values().rev().cloned().collect::<Vec<_>>().join("/"), item);
        }
    }
    Ok(values)
}

/// The fields and properties of stored messages. Source: RocketMQ 5.5.0 `MessageDecoder`, with IPv4 hosts and short topics.
pub(super) fn messages(mut bytes: &[u8]) -> anyhow::Result<Vec<Values>> {
    let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte));
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let mut take = |count: usize| bytes.split_off(..count).context("a message ends early");
        let head = take(84)?;
        let numbers = [
            ("crc", 8..12),
            ("queue", 12..16),
            ("flag", 16..20),
            ("offset", 20..28),
            ("sysFlag", 36..40),
            ("reconsumeTimes", 72..76),
        ];
        let mut message: Values =
            numbers.map(|(name, at)| (name.to_owned(), number(&head[at]).to_string())).into();
        let mut text = |width| {
            let length = number(take(width)?);
            anyhow::Ok(String::from_utf8_lossy(take(length)?).into_owned())
        };
        message.extend([("body".to_owned(), text(4)?), ("topic".to_owned(), text(1)?)]);
        let properties = text(2)?;
        let properties = properties.split('\u{2}').filter_map(|property| property.split_once('\u{1}'));
        // The checksum of a record has no name, and clients skip it.
        let properties = properties.filter(|(name, _)| !name.is_empty());
        message.extend(properties.map(|(name, value)| (name.to_owned(), value.to_owned())));
        messages.push(message);
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_differ_and_their_order_times_and_addresses_do_not() {
        let rocketmq =
            r#"{"a":["x","y"],"t":{{"queueId":0,"topic":"T"}:{"max":3,"at":1767225600000}},0:"127.0.0.1:1"}"#;
        let trireme = r#"{"0":"127.0.0.1:2","a":["y","x","z"],"t":{{"topic":"T","queueId":0}:{"max":2,"at":1767225600009}}}"#;
        let [rocketmq, trireme] = [rocketmq, trireme].map(|mut text| json(&mut text).unwrap());
        assert_eq!(differences(&rocketmq, &trireme), [".a.z: absent -> z", ".t.T/0.max: 3 -> 2"]);
    }
}
