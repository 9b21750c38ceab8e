//! The request templates from which episodes are drawn. `testing/interop/twin/steps.txt` describes the format.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use fastrand::Rng;

pub(super) type Values = BTreeMap<String, String>;

/// The template of a request.
pub(super) struct StepTemplate<'a> {
    pub(super) name: &'a str,
    pub(super) code: i32,
    options: Vec<&'a str>,
    pub(super) fields: String,
    pub(super) body: String,
}

impl StepTemplate<'_> {
    pub(super) fn has(&self, option: &str) -> bool {
        self.options.contains(&option)
    }

    /// The value of the option `name=value`.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }

    fn times(&self, name: &str) -> Option<usize> {
        self.value(name)?.parse().ok()
    }
}

pub(super) fn parse(text: &str) -> anyhow::Result<Vec<StepTemplate<'_>>> {
    let mut steps: Vec<StepTemplate<'_>> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(part) = line.strip_prefix("  ") {
            let step = steps.last_mut().context("the first step has no name")?;
            let is_body = part.starts_with('{') || !step.body.is_empty();
            if is_body { &mut step.body } else { &mut step.fields }.push_str(part.trim());
            continue;
        }
        let words: Vec<&str> = line.split(' ').collect();
        ensure!(words.len() > 2, "expected a name, a code and weights: {line}");
        let (code, options) = (words[1].parse()?, words[2..].to_vec());
        steps.push(StepTemplate {
            name: words[0],
            code,
            options,
            fields: String::new(),
            body: String::new(),
        });
    }
    Ok(steps)
}

/// The fixed first steps of an episode, followed by `count` random ones.
pub(super) fn draw<'a>(
    steps: &'a [StepTemplate<'a>],
    theme: &str,
    count: usize,
    rng: &mut Rng,
) -> Vec<&'a StepTemplate<'a>> {
    let repeated = |names: &[&str]| -> Vec<_> {
        let times = |step: &StepTemplate<'_>| names.iter().find_map(|name| step.times(name)).unwrap_or(0);
        steps.iter().flat_map(|step| std::iter::repeat_n(step, times(step))).collect()
    };
    let (mut drawn, pool) = (repeated(&["first"]), repeated(&[theme, "all"]));
    drawn.extend((0..count).map(|_| pool[rng.usize(..pool.len())]));
    drawn
}

/// Draws one of each `<a~b>`, and replaces each `$name`.
pub(super) fn fill(template: &str, values: &Values, rng: &mut Rng) -> anyhow::Result<String> {
    let mut drawn = template.to_owned();
    while let Some(open) = drawn.rfind('<') {
        let close =
            open + drawn[open..].find('>').with_context(|| format!("an open choice in {template}"))?;
        let choices: Vec<&str> = drawn[open + 1..close].split('~').collect();
        let choice = choices[rng.usize(..choices.len())].to_owned();
        drawn.replace_range(open..=close, &choice);
    }
    let mut parts = drawn.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) =
            part.split_at(part.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(part.len()));
        text += values.get(name).with_context(|| format!("${name} has no value in {template}"))?;
        text += rest;
    }
    Ok(text)
}
