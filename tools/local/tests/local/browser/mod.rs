//! A headless Chromium that a test drives over the DevTools protocol's pipes: no port, no other library.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

/// How long a page may take to show what a test waits for.
const PAGE_TIMEOUT_MS: u32 = 60_000;

/// A browser with one page; it ends with the test.
pub struct Browser {
    child: Child,
    commands: File,
    responses: BufReader<File>,
    session: String,
    last_id: u64,
    /// Errors of the page's scripts.
    page_errors: Vec<String>,
}

impl Browser {
    /// Starts a browser that keeps its files in `directory`.
    pub fn start(directory: &Path) -> Self {
        let pipes = ["orders", "answers"].map(|name| directory.join(name));
        assert!(Command::new("mkfifo").args(&pipes).status().unwrap().success());
        // Chromium reads commands from descriptor 3 and responds on 4; the shell opens them.
        let child = Command::new("sh")
            .args(["-c", r#"orders=$1; answers=$2; shift 2; exec "$@" 3<"$orders" 4>"$answers""#, "sh"])
            .args(&pipes)
            .args(["chromium", "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
            .args(["--remote-debugging-pipe", "--window-size=1280,900"])
            .arg(format!("--user-data-dir={}", directory.join("profile").display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let commands = File::options().write(true).open(&pipes[0]).unwrap();
        let responses = BufReader::new(File::open(&pipes[1]).unwrap());
        let mut browser =
            Self { child, commands, responses, session: String::new(), last_id: 0, page_errors: Vec::new() };
        let target = browser.call("Target.createTarget", &json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        browser.session =
            browser.call("Target.attachToTarget", &attach)["sessionId"].as_str().unwrap().to_owned();
        browser.call("Runtime.enable", &json!({}));
        browser.call("Log.enable", &json!({}));
        browser
    }

    /// Calls a method of the DevTools protocol.
    pub fn call(&mut self, method: &str, parameters: &Value) -> Value {
        let mut response = self.exchange(method, parameters);
        assert!(response["error"].is_null(), "{method}: {}", response["error"]);
        response["result"].take()
    }

    fn exchange(&mut self, method: &str, parameters: &Value) -> Value {
        self.last_id += 1;
        let mut message = json!({"id": self.last_id, "method": method, "params": parameters});
        if !self.session.is_empty() {
            message["sessionId"] = json!(self.session);
        }
        self.commands.write_all(format!("{message}\0").as_bytes()).unwrap();
        loop {
            let mut bytes = Vec::new();
            self.responses.read_until(0, &mut bytes).unwrap();
            assert_eq!(bytes.pop(), Some(0), "the browser has ended");
            let response: Value = serde_json::from_slice(&bytes).unwrap();
            if response["id"] == json!(self.last_id) {
                return response;
            }
            self.record_event(&response);
        }
    }

    /// Records script errors, and requests that the browser blocked. Ignores HTTP error statuses, with which the
    /// console reports errors.
    fn record_event(&mut self, event: &Value) {
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => self.page_errors.push(event["params"].to_string()),
            Some("Log.entryAdded") => {
                let entry = &event["params"]["entry"];
                if entry["level"] == "error" && entry["source"] != "network" {
                    self.page_errors.push(entry.to_string());
                }
            }
            _ => {}
        }
    }

    /// Navigates to a URL.
    pub fn open(&mut self, address: &str) {
        self.call("Page.navigate", &json!({"url": address}));
    }

    /// Waits until the script's value is true, and fails with what the page shows instead.
    pub fn wait_for(&mut self, script: &str) {
        let poll_script = format!(
            "new Promise((done) => {{ const start = Date.now(); const look = () => {{ let met = false; \
             try {{ met = Boolean({script}); }} catch {{}} \
             if (met || Date.now() - start > {PAGE_TIMEOUT_MS}) done(met ? '' : location.href + '\\n' + document.body?.innerText); \
             else setTimeout(look, 50); }}; look(); }})"
        );
        // A script ends with an error, or without a result, when the browser leaves its page.
        for _ in 0..10 {
            let parameters = json!({"expression": poll_script, "awaitPromise": true, "returnByValue": true});
            let outcome = self.try_evaluate(&parameters);
            if let Some(shown) = outcome {
                assert!(shown.is_empty(), "never came true: {script}\nthe page shows:\n{shown}");
                return;
            }
        }
        panic!("the page never stayed long enough for {script}");
    }

    fn try_evaluate(&mut self, parameters: &Value) -> Option<String> {
        let response = self.exchange("Runtime.evaluate", parameters);
        response["result"]["result"]["value"].as_str().map(str::to_owned)
    }

    /// Evaluates a script that returns a string, or a promise of one.
    pub fn read(&mut self, script: &str) -> String {
        self.try_evaluate(&json!({"expression": script, "awaitPromise": true, "returnByValue": true}))
            .unwrap()
    }

    /// Waits until the page shows a text.
    pub fn wait_for_text(&mut self, text: &str) {
        self.wait_for(&format!("document.body.innerText.includes({})", json!(text)));
    }

    /// Presses the button or follows the link with this text.
    pub fn press(&mut self, text: &str) {
        let element = format!(
            "[...document.querySelectorAll('dialog[open] button, dialog[open] a, button, a')].find((one) => one.textContent.trim() === {})",
            json!(text)
        );
        // One script finds and presses it: a link in a notice is gone after a few seconds.
        self.wait_for(&format!("{element}.click() === undefined"));
    }

    /// Writes into the field of a dialog with this name.
    pub fn fill(&mut self, name: &str, value: &str) {
        let field = format!("document.querySelector('dialog [name={name}]')");
        self.wait_for(&field);
        self.wait_for(&format!("({field}.value = {}) || true", json!(value)));
    }

    /// The errors of scripts so far.
    pub fn page_errors(&self) -> &[String] {
        &self.page_errors
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
