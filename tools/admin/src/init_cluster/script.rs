//! Renders the rollout steps of `templates/steps` in two forms: the instructions that `initCluster` prints, and the `apply`
//! script, which runs them through SSH.

use raft_rules::shell_quote;

use super::files::render;
use super::plan::join_with;

/// The steps added so far, as instructions (`printed`) and as shell code (`steps`). `notes` end both forms.
#[derive(Default)]
pub(super) struct ApplyScript {
    /// The output directory, shell-quoted.
    pub out: String,
    pub printed: String,
    pub steps: String,
    pub notes: String,
}

impl ApplyScript {
    pub fn add(&mut self, id: &str, hosts: &[&str]) {
        self.add_step_with_values(id, hosts, &[]);
    }

    /// Adds the template's step `id`, with `values` for its placeholders. A step that runs on hosts is omitted if `hosts` or
    /// the value `commands` is empty. The value `name`, if any, is appended to the id in the script.
    pub fn add_step_with_values(&mut self, id: &str, hosts: &[&str], values: &[(&str, &str)]) {
        let template = include_str!("templates/steps");
        let text = template.split("\n== ").find_map(|text| text.strip_prefix(id)?.strip_prefix(' '));
        let (list, words) = (hosts.join(", "), hosts.join(" "));
        let shared = [("out", &*self.out), ("hosts", &list), ("machines", &words)];
        let text = render(text.expect("the template has every id").trim_end(), &[values, &shared].concat());
        let (heading, body) = text.split_once('\n').expect("every step has a text");
        let (kind, title) = heading.split_once(' ').unwrap_or((heading, ""));
        let order = if hosts.len() > 1 { " one after the other," } else { "" };
        let indented = body.replace('\n', "\n    ");
        self.printed += &match kind {
            "note" => return self.notes.extend((!self.notes.contains(body)).then(|| format!("\n{body}\n"))),
            "say" => return self.printed += &format!("\n{body}\n"),
            "on" | "once_on" if hosts.is_empty() || values.contains(&("commands", "")) => return,
            "on" | "once_on" => format!("\nOn {list},{order} {title}:\n    {indented}\n"),
            "example" | "once_example" => format!("\nHere, {title}:\n    {}/{body}\n", self.out),
            _ => format!("\n{body}\n"),
        };
        let name = values.iter().filter(|(key, _)| *key == "name").map(|(_, name)| *name);
        let id = join_with([id].into_iter().chain(name), "-");
        self.steps +=
            &format!("    step {kind} {id} '{words}' {} <<'END'\n{body}\nEND\n", shell_quote(title));
    }

    pub fn text(&self) -> String {
        let Self { out, printed, notes, .. } = self;
        format!(
            "{printed}{notes}\nRun {out}/apply, which runs these steps through SSH. If you run them in another way, end with\n\
             {out}/apply --done all. Until then, each run of initCluster keeps them.\n"
        )
    }

    /// `run` numbers the runs of `initCluster`.
    pub fn apply_script(&self, run: u64) -> String {
        let text = include_str!("templates/apply").replace("{{run}}", &run.to_string());
        text.replace("{{notes}}\n", &self.notes).replace("    : '{{steps}}'\n", &self.steps)
    }
}
