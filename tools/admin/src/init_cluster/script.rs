//! A list of steps in its two forms: the text that `initCluster` prints, and the script `apply`.

use raft_rules::quoted;

use super::directory::File;
use super::plan::joined;

/// Both forms of the steps so far.
#[derive(Default)]
pub(super) struct Script {
    /// The directory, as a word for a shell.
    pub out: String,
    printed: String,
    steps: String,
    notes: String,
}

impl Script {
    pub fn new(out: &str) -> Self {
        Self { out: quoted(out.trim_end_matches('/')), ..Self::default() }
    }

    /// Commands for root on each of these machines in turn. Without machines or commands, there is no step.
    pub fn on(&mut self, hosts: &[&str], title: &str, commands: impl IntoIterator<Item = impl ToString>) {
        let commands = joined(commands, "\n");
        if !hosts.is_empty() && !commands.is_empty() {
            let order = if hosts.len() > 1 { " one after the other," } else { "" };
            self.print(&format!("On {},{order} {title}", hosts.join(", ")), &commands);
            self.step("on", hosts, title, &commands);
        }
    }

    /// Commands whose effect the operator may take back later. The machine remembers the title, so that a copy of the directory
    /// from before `apply` does not repeat them.
    pub fn once(&mut self, host: &str, title: &str, commands: &str) {
        self.print(&format!("On {host}, {title}"), commands);
        self.step("once_on", &[host], title, commands);
    }

    /// The same for a script of the directory, which runs on the workstation.
    pub fn once_here(&mut self, host: &str, title: &str, path: &str) {
        self.print(&format!("Here, {title}"), &format!("{}/{path}", self.out));
        self.step("once_here", &[host], &format!("from the workstation, {title}"), path);
    }

    pub fn copy(&mut self, hosts: &[&str]) {
        let command =
            format!("for host in {}; do scp -r {}/$host root@$host:; done", hosts.join(" "), self.out);
        self.print("Copy each machine's directory to it. Below, HOST is the name of the machine", &command);
        self.step("copy", hosts, "copy the directory of the machine", "~/HOST");
    }

    /// A step at which `apply` stops.
    pub fn by_hand(&mut self, title: &str, text: &str) {
        self.say(text);
        self.step("by_hand", &[], title, text);
    }

    /// Configures HAProxy, or stops with the text for another balancer.
    pub fn balancer(&mut self, host: &str, directory: &str, otherwise: &str) {
        let title = format!("For HAProxy, copy {}/{directory} to {host}, and run there", self.out);
        // A reload refuses no connection. The old process then keeps its clients for `hard-stop-after`.
        let commands = format!("{directory}/install\nsystemctl reload-or-restart haproxy\nsleep 10");
        self.print(&title, &commands);
        self.say(otherwise);
        self.step("balancer", &[host], "configure the balancer", &format!("{commands}\n\n{otherwise}"));
    }

    /// A paragraph that only the printed steps have.
    pub fn say(&mut self, text: &str) {
        self.printed += &format!("\n{text}\n");
    }

    /// What the operator does after the last step.
    pub fn note(&mut self, text: &str) {
        self.notes += &format!("\n{text}\n");
    }

    pub fn printed(&self) -> String {
        let Self { out, printed, notes, .. } = self;
        format!(
            "{printed}{notes}\nRun {out}/apply, which takes these steps through SSH. If you take them in another way, end with\n\
             {out}/apply --done all. Until then, each run of initCluster keeps them.\n"
        )
    }

    pub fn file(&self, run: u64) -> File {
        let text = include_str!("templates/apply")
            .replace("{{run}}", &run.to_string())
            .replace("{{notes}}\n", &self.notes)
            .replace("    : '{{steps}}'\n", &self.steps);
        File::script("apply", text)
    }

    fn print(&mut self, title: &str, commands: &str) {
        self.say(&format!("{title}:\n    {}", commands.replace('\n', "\n    ")));
    }

    fn step(&mut self, kind: &str, hosts: &[&str], title: &str, body: &str) {
        self.steps +=
            &format!("    step {kind} '{}' {} <<'END'\n{body}\nEND\n", hosts.join(" "), quoted(title));
    }
}
