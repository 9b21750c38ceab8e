//! The static files of the web UI, embedded in the binary.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::http::response::{self, HttpResponse};

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

macro_rules! files {
    ($($path:literal $kind:ident,)*) => {
        /// Path, type and content.
        const FILES: &[(&str, &str, &[u8])] =
            &[$((concat!("/", $path), $kind, include_bytes!(concat!("../../web/", $path))),)*];
    };
}

files! {
    "index.html" HTML,
    "console.css" STYLE,
    "icon.svg" IMAGE,
    "main.js" SCRIPT,
    "dom.js" SCRIPT,
    "text.js" SCRIPT,
    "server.js" SCRIPT,
    "chart.js" SCRIPT,
    "parts.js" SCRIPT,
    "findings.js" SCRIPT,
    "form.js" SCRIPT,
    "json.js" SCRIPT,
    "table.js" SCRIPT,
    "language.js" SCRIPT,
    "zh.js" SCRIPT,
    "pages/overview.js" SCRIPT,
    "pages/broker.js" SCRIPT,
    "pages/replicas.js" SCRIPT,
    "pages/body.js" SCRIPT,
    "pages/lines.js" SCRIPT,
    "pages/topics.js" SCRIPT,
    "pages/topic.js" SCRIPT,
    "pages/groups.js" SCRIPT,
    "pages/group.js" SCRIPT,
    "pages/reset.js" SCRIPT,
    "pages/messages.js" SCRIPT,
    "pages/message.js" SCRIPT,
    "pages/send.js" SCRIPT,
    "pages/download.js" SCRIPT,
    "pages/delayed.js" SCRIPT,
    "pages/lite.js" SCRIPT,
    "pages/dead_letters.js" SCRIPT,
    "pages/resend.js" SCRIPT,
    "pages/configuration.js" SCRIPT,
    "pages/members.js" SCRIPT,
    "pages/consumers.js" SCRIPT,
    "pages/producers.js" SCRIPT,
    "pages/users.js" SCRIPT,
    "pages/user.js" SCRIPT,
}

/// The response for the static file at `path`; 304 if `client_etag` matches.
pub(crate) fn file(path: &str, client_etag: Option<&str>) -> Option<HttpResponse> {
    let path = if path == "/" { "/index.html" } else { path };
    let (_, kind, body) = FILES.iter().find(|(name, _, _)| *name == path)?;
    let mut hasher = DefaultHasher::new();
    body.hash(&mut hasher);
    Some(response::file(kind, &format!("\"{:016x}\"", hasher.finish()), body, client_etag))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use hyper::StatusCode;
    use hyper::header::ETAG;

    use super::*;

    #[test]
    fn a_browser_that_has_a_file_does_not_get_it_again() {
        let first = file("/", None).unwrap();
        let tag = first.headers()[ETAG].to_str().unwrap().to_owned();
        assert_eq!(first.status(), StatusCode::OK);
        assert_eq!(file("/index.html", Some(&tag)).unwrap().status(), StatusCode::NOT_MODIFIED);
        assert!(file("/../Cargo.toml", None).is_none());
    }

    #[test]
    fn every_text_has_a_translation_and_every_translation_a_text() {
        let (mut used, mut translated) = (BTreeSet::new(), BTreeSet::new());
        for (path, _, body) in FILES.iter().filter(|(path, _, _)| path.ends_with(".js")) {
            let script = std::str::from_utf8(body).unwrap();
            let is_name = |before: &str| before.ends_with(|sign: char| sign.is_alphanumeric());
            let calls = script.match_indices("t(\"").filter(|(at, _)| !is_name(&script[..*at]));
            used.extend(calls.filter_map(|(at, _)| script[at..].split('"').nth(1)));
            if *path == "/zh.js" {
                let lines = script.lines().skip_while(|line| !line.starts_with("export const TEXTS"));
                translated.extend(lines.skip(1).map_while(|line| line.split('"').nth(1)));
            }
        }
        let differences: Vec<_> = used.symmetric_difference(&translated).collect();
        assert!(!used.is_empty() && differences.is_empty(), "add to web/zh.js, or remove: {differences:#?}");
    }

    #[test]
    fn every_script_imports_only_files_that_are_served() {
        for (path, _, body) in FILES.iter().filter(|(path, _, _)| path.ends_with(".js")) {
            let text = std::str::from_utf8(body).unwrap();
            for import in text.split(" from \"").skip(1).filter_map(|rest| rest.split('"').next()) {
                let name = import.trim_start_matches("../").trim_start_matches("./");
                let is_sibling = import.starts_with("./") && path.starts_with("/pages/");
                let full = if is_sibling { format!("/pages/{name}") } else { format!("/{name}") };
                assert!(FILES.iter().any(|(known, _, _)| *known == full), "{path} imports {import}");
            }
        }
    }
}
