//! A command's output: RocketMQ's text, or JSON lines with `--json`.
//!
//! Invariant: with `--json`, only JSON is written. Plain text becomes `{"message":"…"}`.

use std::io::{self, Write};

use protocol::json::{Json, Value, parse};

pub(crate) trait Output: Write {
    /// Prints one item, as `text` or as `json`.
    fn show(&mut self, text: &str, json: JsonObject) -> io::Result<()>;

    /// Writes column headings or separators, which JSON output omits.
    fn heading(&mut self, text: &str) -> io::Result<()>;

    /// Writes a line that is JSON already.
    fn json_line(&mut self, line: &str) -> io::Result<()> {
        self.write_all(line.as_bytes())
    }
}

pub(crate) struct TextOutput<'a>(pub &'a mut dyn Write);

impl Write for TextOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Output for TextOutput<'_> {
    fn show(&mut self, text: &str, _shown: JsonObject) -> io::Result<()> {
        self.0.write_all(text.as_bytes())
    }

    fn heading(&mut self, text: &str) -> io::Result<()> {
        self.0.write_all(text.as_bytes())
    }
}

pub(crate) struct JsonLinesOutput<'a> {
    out: &'a mut dyn Write,
    partial_line: Vec<u8>,
}

impl<'a> JsonLinesOutput<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self { out, partial_line: Vec::new() }
    }

    /// Writes any incomplete last line.
    pub fn finish(&mut self) -> io::Result<()> {
        let line = std::mem::take(&mut self.partial_line);
        self.message(&line)
    }

    fn message(&mut self, line: &[u8]) -> io::Result<()> {
        let text = String::from_utf8_lossy(line);
        if text.trim().is_empty() {
            return Ok(());
        }
        self.out.write_all(&JsonObject::default().text("message", text.trim()).line())
    }
}

impl Write for JsonLinesOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.partial_line.extend_from_slice(bytes);
        while let Some(end) = self.partial_line.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.partial_line.drain(..=end).collect();
            self.message(&line)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Output for JsonLinesOutput<'_> {
    fn show(&mut self, _text: &str, json: JsonObject) -> io::Result<()> {
        self.out.write_all(&json.line())
    }

    fn heading(&mut self, _text: &str) -> io::Result<()> {
        Ok(())
    }

    fn json_line(&mut self, line: &str) -> io::Result<()> {
        self.out.write_all(line.as_bytes())
    }
}

/// A JSON object builder that preserves member order.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct JsonObject(Vec<(Value, Value)>);

impl JsonObject {
    /// Converts a protocol body, keeping RocketMQ's member names.
    pub fn from_body(body: &impl Json) -> Self {
        match to_value(body) {
            Value::Object(members) => Self(members),
            other => Self::default().member("value", other),
        }
    }

    pub fn text(self, name: &str, text: &str) -> Self {
        self.member(name, Value::String(text.to_owned()))
    }

    pub fn value(self, name: &str, body: &impl Json) -> Self {
        self.member(name, to_value(body))
    }

    pub fn object(self, name: &str, Self(members): Self) -> Self {
        self.member(name, Value::Object(members))
    }

    pub fn list(self, name: &str, items: impl IntoIterator<Item = Self>) -> Self {
        self.member(
            name,
            Value::Array(items.into_iter().map(|Self(members)| Value::Object(members)).collect()),
        )
    }

    fn member(mut self, name: &str, value: Value) -> Self {
        self.0.push((Value::String(name.to_owned()), value));
        self
    }

    pub fn into_value(self) -> Value {
        Value::Object(self.0)
    }

    fn line(self) -> Vec<u8> {
        let mut line = self.into_value().to_json().to_vec();
        line.push(b'\n');
        line
    }
}

fn to_value(body: &impl Json) -> Value {
    // Every body encodes to valid JSON.
    to_standard_json(parse(&body.to_json()).unwrap_or(Value::Null))
}

/// Converts RocketMQ's non-standard map keys. Numeric keys become strings. A map keyed by objects, such as queues,
/// becomes a list of objects with the members of key and value.
fn to_standard_json(value: Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.into_iter().map(to_standard_json).collect()),
        Value::Object(members) if members.iter().any(|(key, _)| matches!(key, Value::Object(_))) => {
            Value::Array(
                members.into_iter().map(|(key, value)| merge_entry(key, to_standard_json(value))).collect(),
            )
        }
        Value::Object(members) => {
            let key = |key: Value| match key {
                Value::Integer(number) => Value::String(number.to_string()),
                other => other,
            };
            Value::Object(
                members.into_iter().map(|(name, value)| (key(name), to_standard_json(value))).collect(),
            )
        }
        scalar => scalar,
    }
}

fn merge_entry(key: Value, value: Value) -> Value {
    let mut members = match key {
        Value::Object(members) => members,
        other => vec![(Value::String("key".to_owned()), other)],
    };
    match value {
        Value::Object(more) => members.extend(more),
        other => members.push((Value::String("value".to_owned()), other)),
    }
    Value::Object(members)
}

#[cfg(test)]
mod tests {
    use protocol::body::{BrokerData, ConsumeStats, MessageQueue, OffsetWrapper};

    use super::*;

    fn written(write: impl FnOnce(&mut JsonLinesOutput<'_>)) -> String {
        let mut out = Vec::new();
        let mut lines = JsonLinesOutput::new(&mut out);
        write(&mut lines);
        lines.finish().unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn text_without_a_better_form_is_a_message_a_line() {
        let out = written(|lines| {
            write!(lines, "\none ").unwrap();
            write!(lines, "\"line\"\n\n\nno end").unwrap();
        });
        assert_eq!(out, "{\"message\":\"one \\\"line\\\"\"}\n{\"message\":\"no end\"}\n");
    }

    #[test]
    fn maps_by_queue_become_lists_and_maps_by_number_have_texts_as_keys() {
        let offsets = OffsetWrapper { broker_offset: 5, ..OffsetWrapper::default() };
        let stats = ConsumeStats {
            offset_table: [(MessageQueue::new("T", "b", 0), offsets)].into(),
            ..ConsumeStats::default()
        };
        let out =
            written(|lines| lines.show("a table", JsonObject::from_body(&stats).text("group", "G")).unwrap());
        assert_eq!(
            out,
            "{\"consumeTps\":0.0,\"offsetTable\":[{\"brokerName\":\"b\",\"queueId\":0,\"topic\":\"T\",\
             \"brokerOffset\":5,\"consumerOffset\":0,\"lastTimestamp\":0,\"pullOffset\":0}],\"group\":\"G\"}\n"
        );
        let broker = BrokerData { broker_addrs: [(0, "h:1".to_owned())].into(), ..BrokerData::default() };
        let out = written(|lines| lines.show("", JsonObject::from_body(&broker)).unwrap());
        assert!(out.starts_with("{\"brokerAddrs\":{\"0\":\"h:1\"},"), "{out}");
    }
}
